store:
  limits:
    max_deliveries: 5
    dead_letters: "dead.{channel}"
    redelivery_backoff: [1m, 10m]
    channels:
      "orders.>": {dead_letters: "{channel}.dead"}
