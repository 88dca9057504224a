# A three-node cluster as a StatefulSet. Generate the keys, certificates and initial layout on your workstation:
#
#   dunlin cluster init --keyless --dir cluster \
#     --nodes dunlin-0=dunlin-0.dunlin:7400,dunlin-1=dunlin-1.dunlin:7400,dunlin-2=dunlin-2.dunlin:7400
#
#   kubectl create secret generic dunlin \
#     --from-file=cluster/ca.pem --from-file=cluster/dunlin-0/layout.json --from-file=cluster/dunlin-0/secret \
#     $(for n in dunlin-0 dunlin-1 dunlin-2; do for f in node.toml certificate.pem key.pem; do
#         echo --from-file=$n-$f=cluster/$n/$f; done; done)
#   kubectl create secret generic dunlin-genesis --from-file=cluster/dunlin-0/data/genesis
#
#   kubectl apply -f configs/kubernetes.yaml
#   kubectl rollout status statefulset/dunlin
#   kubectl delete secret dunlin-genesis
#
# Do not skip the last command. The `genesis` marker makes an empty node count as up to date, which is correct only
# in a new cluster. Without the marker, a node that loses its volume bootstraps from the other replicas.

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
# HTTP is unauthenticated until a user or token exists, so only pods labeled dunlin-client may connect.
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
      ports:
        - {port: 8101, protocol: TCP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dunlin
spec:
  serviceName: dunlin
  replicas: 3
  # Start all pods together, because a node is ready only once it reaches its peers. Updates are still rolling.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: dunlin}
  template:
    metadata:
      labels: {app: dunlin}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8101"
    spec:
      # Allows time to finish requests in flight and close the log.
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
      initContainers:
        - name: genesis
          image: busybox:1
          command:
            - sh
            - -c
            - if [ -e /genesis/genesis ] && [ ! -e /data/node ]; then mkdir /data/node && cp /genesis/genesis /data/node/; fi
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 16Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: genesis, mountPath: /genesis}
      containers:
        - name: dunlin
          image: dunlin
          args: [serve, --config, /srv/dunlin/node.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: DUNLIN_NODE_DATA_DIR, value: /data/node}
            - {name: DUNLIN_NODE_PID_FILE, value: ""}
            - {name: DUNLIN_NODE_HTTP_ADDRESS, value: "0.0.0.0:8101"}
            - {name: DUNLIN_TLS_ALLOW_INSECURE_HTTP, value: "true"}
            - {name: DUNLIN_LOG_FORMAT, value: json}
          ports:
            - {name: http, containerPort: 8101}
            - {name: peers, containerPort: 7400, protocol: UDP}
            - {name: membership, containerPort: 7401, protocol: UDP}
          # Allows up to ten minutes for log recovery.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          securityContext: *confined
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            # Mount only this pod's private key.
            - {name: cluster, mountPath: /srv/dunlin/node.toml, subPathExpr: $(POD_NAME)-node.toml}
            - {name: cluster, mountPath: /srv/dunlin/certificate.pem, subPathExpr: $(POD_NAME)-certificate.pem}
            - {name: cluster, mountPath: /srv/dunlin/key.pem, subPathExpr: $(POD_NAME)-key.pem}
            - {name: cluster, mountPath: /srv/dunlin/ca.pem, subPath: ca.pem}
            - {name: cluster, mountPath: /srv/dunlin/secret, subPath: secret}
            - {name: cluster, mountPath: /srv/dunlin/layout.json, subPath: layout.json}
      volumes:
        - name: cluster
          secret: {secretName: dunlin, defaultMode: 0440}
        - name: genesis
          secret: {secretName: dunlin-genesis, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
