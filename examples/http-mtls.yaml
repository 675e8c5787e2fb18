# Call an internal service that has a private CA and requires a client certificate (mutual TLS).
#
#   horae secret set internal-ca --from-file ca.pem
#   horae secret set ledger-client-cert --from-file client.pem
#   horae secret set ledger-client-key --from-file client.key
#   horae job apply -f examples/http-mtls.yaml
name: mtls-example
schedule: "30 23 * * *"
tz: UTC
target:
  type: http
  url: https://ledger.internal:8443/close-day
  tls:
    ca_cert: ${secret:internal-ca}
    client_cert: ${secret:ledger-client-cert}
    client_key: ${secret:ledger-client-key}
