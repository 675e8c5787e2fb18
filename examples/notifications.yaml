# Alert people when a job fails, and resolve the PagerDuty incident when it recovers.
# The e-mail address needs `horae serve --smtp-url`. Store the other destinations as secrets, and then test them:
#   echo 'https://hooks.slack.com/services/T000/B000/XXXX' | horae secret set slack
#   echo 'https://….logic.azure.com/workflows/…' | horae secret set teams
#   echo 'pagerduty://INTEGRATION_KEY@horae' | horae secret set pagerduty
#   horae notify test notifications-example
name: notifications-example
schedule: "0 2 * * *"
tz: UTC
target:
  type: http
  url: https://billing.example/report
max_retries: 0
notify:
  "on": [dead, recovered]
  to:
    - ops@example.com
    - ${secret:slack}
    - ${secret:teams}
    - ${secret:pagerduty}
