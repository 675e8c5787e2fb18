# Run a private image every night as an unprivileged user, and keep its output in a directory of the node.
#
#   horae serve --docker-socket /var/run/docker.sock --allow-mounts /srv/reports …
#   horae secret set registry-password
#   horae job apply -f examples/container.yaml
name: container-example
schedule: "0 4 * * *"
tz: Europe/Berlin
timeout_s: 1800
target:
  type: container
  image: registry.example.com/report:1
  registry_auth: deploy:${secret:registry-password}
  command: [sh, -c, 'echo "report of $HORAE_DUE_AT" > latest.txt']
  user: "1000:1000"
  workdir: /reports
  mounts: ["/srv/reports:/reports"]
  memory_mb: 256
  network: none
