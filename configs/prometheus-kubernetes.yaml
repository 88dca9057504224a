# The Prometheus configuration for the pods of kubernetes.yaml. Merge it into your own, and mount these files next to it:
#
#   dunlin/ca.pem            cluster/ca.pem
#   dunlin/token             the output of `dunlin token create --role metrics`
#   prometheus-rules.yaml    the alert rules

rule_files: [prometheus-rules.yaml]

scrape_configs:
  # The rules need this name.
  - job_name: dunlin
    scheme: https
    tls_config:
      ca_file: dunlin/ca.pem
      # Prometheus connects to the address of each pod, which is not in the certificate.
      server_name: dunlin-http
    authorization: {credentials_file: dunlin/token}
    # Unlike the service dunlin-http, this includes the pods that are not ready.
    kubernetes_sd_configs:
      - role: pod
        # The namespace of the manifest. The rules expect only one cluster.
        namespaces: {names: [default]}
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app, __meta_kubernetes_pod_container_port_name]
        regex: dunlin;http
        action: keep
      # A pod keeps its name, but not its address.
      - source_labels: [__meta_kubernetes_pod_name]
        target_label: instance
