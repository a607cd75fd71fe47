#!/bin/sh
openapi-generator-cli generate -i docs/openapi.yaml -g java -o leat-java \
  -p library=native,openApiNullable=false,useSingleRequestParameter=true --parameter-name-mappings wait=waitSeconds
openapi-generator-cli generate -i docs/openapi.yaml -g go -o leat-go \
  -p packageName=leat,withGoMod=false,disallowAdditionalPropertiesIfNotPresent=false
