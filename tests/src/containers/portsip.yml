# Stand-ins for the 17 services of PortSIP 22.3, with the same names, dependencies and kind of volume.
x-service: &service
  image: pbx:22
  network_mode: host
  restart: unless-stopped
  entrypoint: [/bin/sh, /service.sh]
  environment: {NODE: "${HOLDFAST_NODE}", DELAY: "0"}
  volumes: ["data:/data", "./faults:/faults"]
x-first: &first
  <<: *service
  healthcheck: {test: [CMD, /bin/sh, /service.sh, check], interval: 3s, retries: 10}
x-second: &second
  <<: *service
  depends_on: &storage {database: {condition: service_healthy}, nats: {condition: service_healthy}}
x-third: &third
  <<: *service
  depends_on: {<<: *storage, callmanager: {condition: service_started}}

volumes:
  data:
    driver_opts: {type: none, o: bind, device: "${HOLDFAST_MOUNT}/pbx"}

services:
  database: {<<: *first, container_name: database, command: [database]}
  nats: {<<: *first, container_name: nats, command: [nats]}
  callmanager: {<<: *second, container_name: callmanager, command: [callmanager]}
  mediaserver: {<<: *second, container_name: mediaserver, command: [mediaserver]}
  gateway: {<<: *second, container_name: gateway, command: [gateway]}
  loadbalancer: {<<: *second, container_name: loadbalancer, command: [loadbalancer]}
  ai: {<<: *second, container_name: ai, command: [ai]}
  wsspublisher: {<<: *third, container_name: wsspublisher, command: [wsspublisher]}
  voicemail: {<<: *third, container_name: voicemail, command: [voicemail]}
  vr: {<<: *third, container_name: vr, command: [vr]}
  notifycenter: {<<: *third, container_name: notifycenter, command: [notifycenter]}
  prvserver: {<<: *third, container_name: prvserver, command: [prvserver]}
  conf: {<<: *third, container_name: conf, command: [conf]}
  callqueue: {<<: *third, container_name: callqueue, command: [callqueue]}
  callpark: {<<: *third, container_name: callpark, command: [callpark]}
  anncmnt: {<<: *third, container_name: anncmnt, command: [anncmnt]}
  websvc:
    <<: *service
    container_name: websvc
    command: [websvc]
    depends_on: {nats: {condition: service_healthy}, gateway: {condition: service_started}}
