# Call an API with an OAuth2 access token. Horae requests, caches and renews the token.
#
#   horae secret set billing-client-secret
#   horae job apply -f examples/http-oauth2.yaml
name: oauth2-example
schedule: "*/15 * * * *"
tz: UTC
target:
  type: http
  url: https://billing.example.com/invoices/sync
  oauth2:
    token_url: https://login.example.com/oauth/token
    client_id: billing-cron
    client_secret: ${secret:billing-client-secret}
    scopes: [invoices.write]
    audience: billing-api
