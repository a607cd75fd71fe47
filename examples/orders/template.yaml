# The order service and its receiver, as functions with URLs. README.md describes the deployment.
AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: An order service on Leat

Parameters:
  LeatEndpoint:
    Type: String
    Description: Address of Leat, such as the output Endpoint of its stack
    AllowedPattern: https?://[^/]+/?
    ConstraintDescription: an address without a path, such as https://leat.example
  TokenSecret:
    Type: String
    Description: ARN of a secret in AWS Secrets Manager that contains an access token of Leat
    AllowedPattern: 'arn:[^:]+:secretsmanager:.+'
    ConstraintDescription: the complete ARN of a secret
  PermissionsBoundary:
    Type: String
    Default: ''
    Description: ARN of an IAM policy that becomes the permissions boundary of every role; empty for none
    AllowedPattern: '(arn:[a-z-]+:iam::([0-9]{12}|aws):policy/.+)?'
    ConstraintDescription: must be empty, or the ARN of an IAM policy

Conditions:
  HasPermissionsBoundary: !Not [!Equals [!Ref PermissionsBoundary, '']]

Globals:
  Function:
    # The output of `npm run build`.
    CodeUri: dist/
    Runtime: nodejs24.x # the newest that `sam build` accepts
    Architectures: [arm64]
    MemorySize: 512
    Timeout: 30
    PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
    Environment:
      Variables:
        LEAT_URL: !Ref LeatEndpoint
        LEAT_TOKEN_SECRET: !Ref TokenSecret

Resources:
  Service:
    Type: AWS::Serverless::Function
    Properties:
      Description: Order service
      Handler: lambda.handler
      Policies:
        - AWSSecretsManagerGetSecretValuePolicy:
            SecretArn: !Ref TokenSecret
      LoggingConfig:
        LogGroup: !Ref Logs
      FunctionUrlConfig:
        # Permits requests with AWS credentials only. With NONE, browsers can open the page, but everybody who knows the
        # address can read and change orders.
        AuthType: AWS_IAM

  Receiver:
    Type: AWS::Serverless::Function
    Properties:
      Description: Issues receipts when Leat calls it
      Handler: lambda.receiver
      Policies:
        - AWSSecretsManagerGetSecretValuePolicy:
            SecretArn: !Ref TokenSecret
      LoggingConfig:
        LogGroup: !Ref Logs
      FunctionUrlConfig:
        # Leat sends no AWS credentials. The function checks the signature of each call.
        AuthType: NONE

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub '/leat/${AWS::StackName}'
      RetentionInDays: 30

Outputs:
  Endpoint:
    Description: Address of the service
    Value: !GetAtt ServiceUrl.FunctionUrl
  ReceiverEndpoint:
    Description: Address for the subscription
    Value: !GetAtt ReceiverUrl.FunctionUrl
