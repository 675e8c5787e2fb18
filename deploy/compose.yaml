# Three members and a worker on one machine, with TLS and tokens. See "Docker Compose" in README.md.
#   docker compose -f deploy/compose.yaml up --wait
#   docker compose -f deploy/compose.yaml run --rm cli cluster status
name: horae

x-horae: &horae
  image: horae:0.8.0
  pull_policy: never
  security_opt: [no-new-privileges]

x-member: &member
  <<: *horae
  command: [serve, --config, /var/lib/horae/horae.toml]
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    init: {condition: service_completed_successfully}
  healthcheck:
    test:
      - CMD
      - python
      - -I
      - -c
      - |
        import ssl, urllib.request
        tls = ssl.create_default_context(cafile="/var/lib/horae/ca.pem")
        urllib.request.urlopen("https://127.0.0.1:8101/readyz", context=tls)
    interval: 5s
    start_period: 2m

services:
  # Founds the cluster once, with n1 as its only member, and gives each service its files.
  init:
    <<: *horae
    build: {context: .., dockerfile: deploy/Containerfile}
    user: root
    network_mode: none
    entrypoint: [sh, -ec]
    command:
      - |
        cd /volumes/admin
        if [ ! -e cluster/secret ]; then
            horae cluster init n1=n1 --members 1 --dir cluster --data-dir /volumes/n1/data
            chown -R horae: /volumes/n1/data
        fi
        for node in n1 n2 n3; do
            [ ! -e ../$$node/horae.toml ] || continue
            cp cluster/secret cluster/ca.pem cluster/ca.key ../$$node
            cat >../$$node/horae.toml <<END
        node_id = "$$node"
        data_dir = "data"
        http = "0.0.0.0:8101"
        raft = "0.0.0.0:7101"
        peers = { n1 = "n1:7101", n2 = "n2:7101", n3 = "n3:7101" }
        cluster_secret_file = "secret"
        tls_ca = "ca.pem"
        tls_ca_key = "ca.key"
        END
        done
        cp cluster/ca.pem ../worker
        chown horae: /volumes/* /volumes/*/* cluster/*
    volumes: [admin:/volumes/admin, n1:/volumes/n1, n2:/volumes/n2, n3:/volumes/n3, worker:/volumes/worker]

  n1:
    <<: *member
    ports: [127.0.0.1:8101:8101]
    volumes: [n1:/var/lib/horae]
  n2:
    <<: *member
    ports: [127.0.0.1:8102:8101]
    volumes: [n2:/var/lib/horae]
  n3:
    <<: *member
    ports: [127.0.0.1:8103:8101]
    volumes: [n3:/var/lib/horae]

  # Adds the other members and creates the worker's token, once. Both need a running cluster.
  worker-token:
    <<: *horae
    depends_on:
      n1: {condition: service_healthy}
      n2: {condition: service_healthy}
      n3: {condition: service_healthy}
    entrypoint: [sh, -ec]
    command:
      - |
        [ ! -s /worker/token ] || exit 0
        umask 077
        admin() { HORAE_TOKEN=$$(horae token bootstrap --cluster-secret-file /admin/cluster/secret) horae "$$@"; }
        for node in n2 n3; do
            until admin cluster add $$node --raft $$node:7101; do sleep 1; done
        done
        created=$$(admin token create "worker-$$HOSTNAME" --role worker -o json)
        echo "$$created" | sed -n 's/.*"token": "\(.*\)".*/\1/p' >/worker/token
    environment: &client
      HORAE_URL: https://n1:8101,https://n2:8101,https://n3:8101
      HORAE_CACERT: /admin/cluster/ca.pem
    volumes: [admin:/admin:ro, worker:/worker]

  worker:
    <<: *horae
    command: [worker]
    environment:
      HORAE_JOIN: https://n1:8101,https://n2:8101,https://n3:8101
      HORAE_TOKEN_FILE: /etc/horae/token
      HORAE_TLS_CA: /etc/horae/ca.pem
      HORAE_ALLOW_COMMANDS: "true"
    restart: unless-stopped
    stop_grace_period: 50s
    depends_on:
      worker-token: {condition: service_completed_successfully}
    volumes: [worker:/etc/horae:ro]

  # The `horae` command with the admin token. It starts only through `docker compose run`.
  cli:
    <<: *horae
    profiles: [cli]
    entrypoint: [sh, -c, 'HORAE_TOKEN=$$(cat /admin/cluster/admin.token) exec horae "$$@"', horae]
    command: [--help]
    environment: *client
    volumes: [admin:/admin:ro]

volumes: {admin: {}, n1: {}, n2: {}, n3: {}, worker: {}}
