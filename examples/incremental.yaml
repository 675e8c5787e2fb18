# Export the orders that changed since the last successful run. After a failure, the next run covers the missed time too.
#
#   horae job apply -f examples/incremental.yaml
name: incremental-example
schedule: "*/15 * * * *"
tz: UTC
overlap_policy: skip
target:
  type: http
  url: https://shop.example.com/exports?after=${run:previous_success_due_at}&until=${run:due_at}
  headers:
    Content-Type: application/json
  body: '{"file": "orders-${run:id}.csv", "attempt": ${run:attempt}}'
