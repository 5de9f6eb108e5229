# Three levels of services on bind volumes, as in PortSIP's file, and a one-shot service.
x-service: &service
  image: pbx:22
  network_mode: host
  restart: unless-stopped
  environment:
    NODE: ${HOLDFAST_NODE}
  volumes:
    - data:/data
    - ./faults:/faults

x-healthcheck: &healthcheck
  test: ["CMD", "/bin/sh", "/service.sh", "check"]
  interval: 2s
  timeout: 10s
  retries: 2
  start_period: 3s

x-first-level: &first-level
  database:
    condition: service_healthy
  nats:
    condition: service_healthy

volumes:
  data:
    driver: local
    driver_opts:
      type: none
      o: bind
      device: ${HOLDFAST_MOUNT}/pbx

services:
  database:
    <<: *service
    container_name: database
    command: ["/bin/sh", "/service.sh", "database"]
    healthcheck: *healthcheck
  nats:
    <<: *service
    container_name: nats
    command: ["/bin/sh", "/service.sh", "nats"]
    healthcheck: *healthcheck
  schema:
    <<: *service
    container_name: schema
    command: ["/bin/sh", "/service.sh", "schema"]
    restart: "no"
    depends_on: *first-level
  callmanager:
    <<: *service
    container_name: callmanager
    command: ["/bin/sh", "/service.sh", "callmanager"]
    depends_on:
      <<: *first-level
      schema:
        condition: service_completed_successfully
  voicemail:
    <<: *service
    container_name: voicemail
    command: ["/bin/sh", "/service.sh", "voicemail"]
    depends_on: [callmanager]
  databoard:
    <<: *service
    container_name: databoard
    command: ["/bin/sh", "/service.sh", "databoard"]
    depends_on: [callmanager]
  # No node has this image, and nothing listens at its registry's address.
  provision:
    <<: *service
    image: 127.0.0.1:1/absent
