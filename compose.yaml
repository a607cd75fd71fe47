# Leat with a local S3-compatible store: `docker compose up --build`, then open http://127.0.0.1:4437.
services:
  leat:
    build: .
    # A shutdown of Leat can take 40 s, and the default is 10 s.
    stop_grace_period: 45s
    ports: ['127.0.0.1:4437:4437']
    environment:
      LEAT_STORE: s3://leat/leat
      # Everyone on this machine may use it. For other machines, remove this line and set LEAT_ROOT_TOKEN.
      LEAT_AUTH: none
      AWS_ENDPOINT_URL: http://store:8333
      AWS_REGION: us-east-1
      AWS_ACCESS_KEY_ID: leat
      AWS_SECRET_ACCESS_KEY: leat-on-this-machine
    depends_on:
      store: { condition: service_healthy }
  store:
    image: chrislusf/seaweedfs:4.48
    command: [mini, -dir=/data, -bucket=leat, -master.telemetry=false]
    environment:
      AWS_ACCESS_KEY_ID: leat
      AWS_SECRET_ACCESS_KEY: leat-on-this-machine
    volumes: ['data:/data']
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, 'http://127.0.0.1:8333/healthz']
      interval: 2s
      timeout: 5s
      retries: 60
volumes:
  data:
