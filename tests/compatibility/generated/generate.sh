#!/bin/sh
openapi-generator-cli generate -i docs/openapi.yaml -g java -o leat-java \
  -p library=native,openApiNullable=false,useSingleRequestParameter=true,enumUnknownDefaultCase=true \
  --parameter-name-mappings wait=waitSeconds
openapi-generator-cli generate -i docs/openapi.yaml -g go -o leat-go \
  -p packageName=leat,withGoMod=false,disallowAdditionalPropertiesIfNotPresent=false,enumUnknownDefaultCase=true,enumClassPrefix=true \
  --schema-mappings StoredJson=RawJson --model-name-mappings StoredJson=RawJson --type-mappings RawJson=json.RawMessage
