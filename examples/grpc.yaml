# Call a unary gRPC method every night over TLS, with a bearer token from a team secret. The request is `args`.
# The server must offer reflection; otherwise set `descriptor_set`. For a public CA, remove `tls`.
#
#   horae secret set reports-token
#   horae secret set reports-ca < ca.pem
#   horae job apply -f examples/grpc.yaml
name: grpc-example
schedule: "0 2 * * *"
tz: Europe/Berlin
timeout_s: 600
args: {kind: daily, days: 1}
target:
  type: grpc
  address: reports.example.com:443
  rpc: reports.v1.Reports/Generate
  metadata:
    authorization: Bearer ${secret:reports-token}
  tls:
    ca_cert: ${secret:reports-ca}
