# A gateway that mirrors its readings to a central Apache Kafka, on one machine. The steps are in
# edge-node/docs/how-to/container.md. Set GATEWAY_HOST to the name that clients on other machines use for this one.
services:
  weir:
    image: weir:latest
    # The image comes from `docker load`. A registry's image of that name would be someone else's.
    pull_policy: never
    hostname: gw1
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 30s
    ports:
      - "8883:8883"                    # MQTT over TLS
      - "9094:9094"                    # Kafka over TLS
      - "8443:8443"                    # the console
    volumes:
      - weir-data:/data
    environment:
      WEIR_KAFKA_ADVERTISE_TLS: "${GATEWAY_HOST:-localhost}:9094"
      WEIR_FLASH_BYTES: 1GiB
      WEIR_MQTT_ACKNOWLEDGE_ALONE: "true"   # if this gateway joins a site and is cut off from it
      WEIR_MIRROR_0_NAME: central
      WEIR_MIRROR_0_BOOTSTRAP: kafka:9092
      WEIR_MIRROR_0_TOPICS: sensors
      WEIR_MIRROR_0_PREFIX: gw1.

  # Stands in for your central cluster. It requires no login, so it publishes no port. The gateway does not depend on it.
  kafka:
    image: apache/kafka:4.3.1
    restart: unless-stopped
    volumes:
      - kafka-data:/var/lib/kafka/data
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://localhost:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      # Mirrors use transactions and a consumer group, whose internal topics need three brokers by default.
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"

volumes:
  weir-data:
  kafka-data:
