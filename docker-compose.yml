# A complete amends installation on one machine. See docs/operations/deployment.md.
#
#   docker compose up -d --build                     start Kafka, Redis, processors, compensators and example services
#   docker compose exec web cat /tmp/console.login-token    show the token for the console at http://localhost:8470
#   docker compose run --rm demo --scene killed      kill an agent during a call and watch the rollback
#   docker compose run --rm console workflows list   run any amends command
#   docker compose --profile faust up -d             add a second installation that uses the Faust engine
#   docker compose --profile gateway up -d           add the gateway for other languages; see its comment below
#
# For development only: there is one broker, one Redis and no password for either. Ports are published on loopback only.
# Kafka is on 9092 (KAFKA_PORT), the console on 8470 (CONSOLE_PORT), and the example services, which accept injected
# faults, on 8421 to 8423. From the host, use the settings under x-kafka with the address 127.0.0.1:9092.
# The file works with docker-compose 1.29 and with docker compose 2.

x-limits: &limits
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

x-part: &part
  <<: *limits
  image: amends
  build: {context: ., target: amends}
  restart: unless-stopped

# The amends image plus the demo's tools. To add your own tools, see docs/operations/deployment.md.
x-example: &example
  <<: *part
  image: amends-examples
  build: {context: ., target: examples}

x-kafka: &kafka
  AMENDS_KAFKA__BOOTSTRAP_SERVERS: kafka:19092
  AMENDS_KAFKA__LANES: payments,warehouse,shipping,ledger
  AMENDS_KAFKA__REPLICATION_FACTOR: "1"

x-kafka-faust: &kafka-faust
  <<: *kafka
  AMENDS_KAFKA__TOPIC_PREFIX: amends-faust
  AMENDS_PROCESSOR__ENGINE: faust

x-processor: &processor
  AMENDS_PROCESSOR__HEALTH_PORT: "8080"

x-processor-faust: &processor-faust
  <<: *kafka-faust
  AMENDS_PROCESSOR__APPLICATION_ID: amends-processor-faust
  AMENDS_PROCESSOR__HEALTH_PORT: "8080"

x-compensator: &compensator
  AMENDS_COMPENSATOR__REDIS_URL: redis://redis:6379/0
  AMENDS_COMPENSATOR__MODULES: amends.local.story.tools
  AMENDS_COMPENSATOR__LANES: payments,warehouse,shipping,ledger
  AMENDS_COMPENSATOR__HEALTH_PORT: "8080"
  # The undo route of the gateway's clients. A variable without a value is taken from your shell, if it is set there.
  AMENDS_COMPENSATOR__CONNECTIONS__APP__URL:
  AMENDS_COMPENSATOR__CONNECTIONS__APP__TOKEN:

x-story: &story
  STORY_PAYMENTS_URL: http://payments:8080
  STORY_WAREHOUSE_URL: http://warehouse:8080
  STORY_SHIPPING_URL: http://shipping:8080

# /healthz checks progress: it returns 503 if work is waiting and none is being done.
x-progress: &progress
  test: ["CMD", "python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:8080/healthz', timeout=4)"]
  interval: 5s
  timeout: 5s
  retries: 3
  start_period: 60s

x-with-topics: &with-topics
  topics: {condition: service_completed_successfully}

x-with-topics-faust: &with-topics-faust
  topics-faust: {condition: service_completed_successfully}

x-to-undo: &to-undo
  redis: {condition: service_healthy}
  payments: {condition: service_healthy}
  warehouse: {condition: service_healthy}
  shipping: {condition: service_healthy}

services:
  kafka:
    image: apache/kafka:4.4.0
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    user: "1000:1000"
    logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}
    ports: ["127.0.0.1:${KAFKA_PORT:-9092}:9092"]
    volumes: ["kafka:/var/lib/kafka/data"]
    stop_grace_period: 30s
    environment:
      CLUSTER_ID: YW1lbmRzLWNvbXBvc2Utaw
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:19092,HOST://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:19092,HOST://127.0.0.1:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_DEFAULT_REPLICATION_FACTOR: "1"
      KAFKA_MIN_INSYNC_REPLICAS: "1"
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: "1"
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
      KAFKA_HEAP_OPTS: -Xms256m -Xmx512m
    healthcheck:
      # Send a Metadata request and require a broker in the response, because an open port does not mean that the broker
      # is ready. This uses bash because starting a JVM would cost a second of CPU for each check.
      test:
        - CMD-SHELL
        - >-
          timeout 4 bash -c 'exec 3<>/dev/tcp/kafka/19092
          && printf "\0\0\0\023\0\003\0\001\0\0\0\007\0\005check\0\0\0\0" >&3
          && head -c 12 <&3 | od -An -tx1 | grep -q "00 00 00 07 00 00 00 0[1-9]"'
      interval: 5s
      timeout: 5s
      retries: 5
      start_period: 120s

  redis:
    <<: *limits
    image: redis:7.2.11-bookworm
    restart: unless-stopped
    user: "999:999"
    # Redis never evicts keys and loses at most a second of writes, which is safe because the ledger decides who runs an
    # undo. Protected mode is off so that the other containers can connect; no port is published.
    command: ["redis-server", "--protected-mode", "no", "--appendonly", "yes", "--appendfsync", "everysec", "--save", "", "--maxmemory-policy", "noeviction"]
    volumes: ["redis:/data"]
    healthcheck:
      # Write a key through the service's hostname. PING would succeed on a full disk, and a loopback connection would
      # succeed in protected mode.
      test: ["CMD-SHELL", "redis-cli -h redis -e set healthcheck 1 ex 60 > /dev/null"]
      interval: 5s
      timeout: 4s
      retries: 5
      start_period: 30s

  topics:
    <<: *part
    command: [topics, create]
    restart: on-failure
    environment: *kafka
    depends_on: {kafka: {condition: service_healthy}}

  processor-1:
    <<: *part
    command: [processor]
    environment: {<<: [*kafka, *processor], AMENDS_PROCESSOR__INSTANCE_ID: processor-1}
    depends_on: *with-topics
    healthcheck: *progress

  processor-2:
    <<: *part
    command: [processor]
    environment: {<<: [*kafka, *processor], AMENDS_PROCESSOR__INSTANCE_ID: processor-2}
    depends_on: *with-topics
    healthcheck: *progress

  compensator-1:
    <<: *example
    command: [compensator]
    environment: {<<: [*kafka, *compensator, *story], AMENDS_COMPENSATOR__INSTANCE_ID: compensator-1}
    depends_on: {<<: [*with-topics, *to-undo]}
    healthcheck: *progress
    # A little longer than AMENDS_COMPENSATOR__DRAIN_MS, so that running undos can finish.
    stop_grace_period: 40s

  compensator-2:
    <<: *example
    command: [compensator]
    environment: {<<: [*kafka, *compensator, *story], AMENDS_COMPENSATOR__INSTANCE_ID: compensator-2}
    depends_on: {<<: [*with-topics, *to-undo]}
    healthcheck: *progress
    stop_grace_period: 40s

  # The web console. At each start, it generates a new login token and rebuilds its database from Kafka.
  web:
    <<: *part
    command: [console]
    ports: ["127.0.0.1:${CONSOLE_PORT:-8470}:8080"]
    environment:
      <<: *kafka
      AMENDS_CONSOLE__HOST: 0.0.0.0
      AMENDS_CONSOLE__PORT: "8080"
      AMENDS_CONSOLE__PUBLIC_URL: http://localhost:${CONSOLE_PORT:-8470}
      AMENDS_CONSOLE__ALLOWED_HOSTS: web
      AMENDS_CONSOLE__DATABASE: /tmp/console.db
    depends_on: *with-topics
    healthcheck: *progress

  # The gateway, at http://127.0.0.1:8472 (GATEWAY_PORT). It does not start unless you export AMENDS_GATEWAY__TOKEN, with
  # at least 16 characters. For undos, also export the two variables under x-compensator, and give each undo a `lane`
  # from x-kafka.
  gateway:
    <<: *part
    profiles: [gateway]
    command: [gateway]
    ports: ["127.0.0.1:${GATEWAY_PORT:-8472}:8080"]
    environment:
      <<: *kafka
      AMENDS_GATEWAY__HOST: 0.0.0.0
      AMENDS_GATEWAY__PORT: "8080"
      AMENDS_GATEWAY__TOKEN:
    depends_on: *with-topics
    healthcheck: *progress
    # It takes up to 15 seconds to answer its requests and let go of its tasks.
    stop_grace_period: 20s

  # The demo's external services. localstripe is third-party code without fault injection, so `payments` is a
  # fault-injecting proxy in front of it.
  stripe:
    <<: *example
    entrypoint: [localstripe, --port, "8420", --from-scratch]
    healthcheck:
      # The request has no token and is rejected, but any response shows that the service is up.
      test: ["CMD", "python", "-c", "from http.client import HTTPConnection as c; h = c('127.0.0.1:8420', timeout=4); h.request('GET', '/v1/refunds'); h.getresponse().read()"]
      interval: 5s
      timeout: 5s
      retries: 3
      start_period: 30s

  payments:
    <<: *example
    entrypoint: [python, -m, amends.local.story.gate, --host, 0.0.0.0, --port, "8080", --upstream, "http://stripe:8420"]
    ports: ["127.0.0.1:${PAYMENTS_PORT:-8421}:8080"]
    depends_on: {stripe: {condition: service_healthy}}
    healthcheck: *progress

  warehouse:
    <<: *example
    entrypoint: [python, -m, amends.local.story.warehouse, --host, 0.0.0.0, --port, "8080", --database, /tmp/warehouse.sqlite]
    ports: ["127.0.0.1:${WAREHOUSE_PORT:-8422}:8080"]
    healthcheck: *progress

  shipping:
    <<: *example
    entrypoint: [python, -m, amends.local.story.shipping, --host, 0.0.0.0, --port, "8080", --database, /tmp/shipping.sqlite]
    ports: ["127.0.0.1:${SHIPPING_PORT:-8423}:8080"]
    healthcheck: *progress

  # `up` does not start these two. Use `docker compose run --rm console …` or `docker compose run --rm demo --scene …`.
  console:
    <<: *part
    profiles: [tools]
    restart: "no"
    environment: *kafka

  demo:
    <<: *example
    profiles: [tools]
    restart: "no"
    entrypoint: [amends, demo, --attach]
    environment: {<<: [*kafka, *story]}

  # The Faust installation has its own topics, because only one engine can process a ledger.
  topics-faust:
    <<: *part
    profiles: [faust]
    command: [topics, create]
    restart: on-failure
    environment: *kafka-faust
    depends_on: {kafka: {condition: service_healthy}}

  processor-faust-1:
    <<: *part
    profiles: [faust]
    command: [processor]
    environment: {<<: *processor-faust, AMENDS_PROCESSOR__INSTANCE_ID: processor-faust-1}
    depends_on: *with-topics-faust
    healthcheck: *progress

  processor-faust-2:
    <<: *part
    profiles: [faust]
    command: [processor]
    environment: {<<: *processor-faust, AMENDS_PROCESSOR__INSTANCE_ID: processor-faust-2}
    depends_on: *with-topics-faust
    healthcheck: *progress

  compensator-faust:
    <<: *example
    profiles: [faust]
    command: [compensator]
    environment:
      <<: [*kafka-faust, *compensator, *story]
      AMENDS_COMPENSATOR__REGISTRY_PREFIX: amends-faust
      AMENDS_COMPENSATOR__INSTANCE_ID: compensator-faust
    depends_on: {<<: [*with-topics-faust, *to-undo]}
    healthcheck: *progress
    stop_grace_period: 40s

  demo-faust:
    <<: *example
    profiles: [tools-faust]
    restart: "no"
    entrypoint: [amends, demo, --attach]
    environment: {<<: [*kafka-faust, *story]}

volumes:
  kafka:
  redis:
