# A trial: three nodes and their web page in one container, built from this repository.
#
#   docker compose -f deploy/compose.yaml up
#
# Anyone who reaches these ports has full access, so only the host's loopback gets them.
# docs/operations/trial.md has the details.
name: quorate
services:
  quorate:
    build:
      context: ..
      dockerfile_inline: |
        FROM rust:1
        COPY . /src
        RUN cd /src && cargo build --locked -p quorate && mv target/debug/quorate /usr/local/bin && rm -r target
        WORKDIR /var/lib/quorate
        ENTRYPOINT ["quorate"]
    # For the laboratory: lab --expose --no-open
    command: up --expose
    # Keep both sides equal, because nodes tell clients these numbers. For others, add --base-port above.
    ports:
      - 127.0.0.1:7400-7403:7400-7403 # The page, and Quorate's clients.
      - 127.0.0.1:7421-7423:7421-7423 # Health and metrics.
      - 127.0.0.1:7431-7433:7431-7433 # etcd's clients.
      - 127.0.0.1:7441-7443:7441-7443 # Kafka's clients.
    volumes:
      - data:/var/lib/quorate
    stop_grace_period: 20s
volumes:
  data:
