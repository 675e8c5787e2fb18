# Alert people when a job stops working or is unfinished after an hour,
# and resolve the PagerDuty incident when it recovers.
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
  overdue_s: 3600
  include_output: true  # Quote the end of the log. Remove it if the target can print passwords.
  to:
    - ops@example.com
    - ${secret:slack}
    - ${secret:teams}
    - ${secret:pagerduty}
