# Send a JSON request every night, with a bearer token from a team secret.
#
#   horae secret set billing-token
#   horae job apply -f examples/http.yaml
name: http-example
schedule: "0 2 * * *"
tz: Europe/Berlin
timeout_s: 600
args: {kind: daily}
target:
  type: http
  url: https://billing.example.com/reports
  headers:
    Authorization: Bearer ${secret:billing-token}
