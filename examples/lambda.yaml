# Invoke an AWS Lambda function with `args` as its event. The run fails if the function does.
# The nodes need the `aws` extra, and the keys need the permission lambda:InvokeFunction.
#
#   horae secret set aws-access-key-id
#   horae secret set aws-secret-access-key
#   horae job apply -f examples/lambda.yaml
name: lambda-example
schedule: "0 3 * * *"
tz: UTC
timeout_s: 330 # longer than the function's own timeout
args: {older_than_days: 30}
target:
  type: http
  # A function URL, https://ID.lambda-url.eu-west-1.on.aws/, works too.
  url: https://lambda.eu-west-1.amazonaws.com/2015-03-31/functions/cleanup/invocations
  aws:
    region: eu-west-1
    access_key_id: ${secret:aws-access-key-id}
    secret_access_key: ${secret:aws-secret-access-key}
