# A cluster of three or more nodes. Push the image to a registry, set `image` below, and run these commands. Replace
# `default` with your namespace.
#
#   dunlin cluster init --shared --https --dir cluster \
#     --nodes dunlin-0=dunlin-0.dunlin:7400,dunlin-1=dunlin-1.dunlin:7400,dunlin-2=dunlin-2.dunlin:7400
#   dunlin certs http --dir cluster --node new --hosts dunlin-http,127.0.0.1 --hosts=dunlin-{0..9}.dunlin \
#     --hosts=dunlin-http.default{,.svc,.svc.cluster.local}
#   mv cluster/new/* cluster/
#   kubectl create secret generic dunlin --from-file=cluster
#   kubectl apply -f configs/kubernetes.yaml
#   own=$(kubectl exec dunlin-0 -- cat /data/node/admin-token)
#   token=$(kubectl exec dunlin-0 -- dunlin token create --role admin --token "$own")
#
# To add nodes:
#
#   kubectl scale statefulset dunlin --replicas 5
#   kubectl exec dunlin-0 -- dunlin cluster apply --wait --add dunlin-3,dunlin-4 --token "$token"
#
# prometheus-kubernetes.yaml scrapes the pods. See docs/guide/containers.md for removing nodes and certificate rotation.

apiVersion: v1
kind: Service
metadata:
  name: dunlin
  labels: {app: dunlin}
spec:
  clusterIP: None
  # Nodes must resolve each other's names before they can become ready.
  publishNotReadyAddresses: true
  selector: {app: dunlin}
  ports:
    - {name: peers, port: 7400, protocol: UDP}
    - {name: membership, port: 7401, protocol: UDP}
---
# The client endpoint, which routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: dunlin-http
  labels: {app: dunlin}
spec:
  selector: {app: dunlin}
  ports:
    - {name: http, port: 8101, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dunlin
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dunlin}
---
# Only pods labeled dunlin-client may connect, and Prometheus in the namespace `monitoring`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dunlin
spec:
  podSelector:
    matchLabels: {app: dunlin}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: dunlin}
      ports:
        - {port: 7400, protocol: UDP}
        - {port: 7401, protocol: UDP}
    - from:
        - podSelector:
            matchLabels: {dunlin-client: "true"}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
          podSelector:
            matchLabels: {app.kubernetes.io/name: prometheus}
      ports:
        - {port: 8101, protocol: TCP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dunlin
spec:
  serviceName: dunlin
  # Applying this file again resets the number, so update it after `kubectl scale`.
  replicas: 3
  # Start all pods together, because a node is ready only once it reaches its peers. Updates are still rolling.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: dunlin}
  template:
    metadata:
      labels: {app: dunlin}
    spec:
      automountServiceAccountToken: false
      # The variables for a service named dunlin-* would look like settings.
      enableServiceLinks: false
      # Must exceed limits.drain_period plus twice limits.shutdown_timeout, with time left to close the log.
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Run at most one node per machine, so that replicas fail independently.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: dunlin}
      containers:
        - name: dunlin
          image: dunlin
          args: [serve, --config, /etc/dunlin/node.toml]
          env:
            - name: DUNLIN_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: DUNLIN_NODE_ADVERTISE_ADDRESS, value: "$(DUNLIN_NODE_NAME).dunlin:7400"}
            - {name: DUNLIN_NODE_DATA_DIR, value: /data/node}
            - {name: DUNLIN_NODE_HTTP_ADDRESS, value: "[::]:8101"}
            - {name: DUNLIN_LOG_FORMAT, value: json}
            # For the commands in `kubectl exec`.
            - {name: DUNLIN_URL, value: "https://127.0.0.1:8101"}
            - {name: DUNLIN_CA, value: /etc/dunlin/ca.pem}
          ports:
            - {name: http, containerPort: 8101}
            - {name: peers, containerPort: 7400, protocol: UDP}
            - {name: membership, containerPort: 7401, protocol: UDP}
          # Allows up to ten minutes for log recovery.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            # No subPath, because Kubernetes does not update files that are mounted with one.
            - {name: cluster, mountPath: /etc/dunlin, readOnly: true}
      volumes:
        - name: cluster
          secret: {secretName: dunlin, defaultMode: 288}  # Octal 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
