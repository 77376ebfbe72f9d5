"""The Kafka and MQTT clients of a life."""
