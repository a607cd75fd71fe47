# The shop on AWS Lambda, with Leat as a nested stack. README.md describes the deployment.
AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: A ticket shop on Leat

Parameters:
  AlarmEmail:
    Type: String
    Default: ''
    Description: Email address that receives the alarms of the shop and of Leat; empty for none
  SecondsToPay:
    Type: Number
    Default: 900
    Description: Time after which an unpaid order is cancelled
    MinValue: 1
  BackupIntervalHours:
    Type: Number
    Default: 0
    Description: Hours between two backups into a second bucket; 0 makes none
  ExistingBucket:
    Type: String
    Default: ''
    Description: Output BucketName of a deleted stack whose data this one takes over. Empty creates a bucket
  ExistingHashKey:
    Type: String
    Default: ''
    Description: Output HashKeySecret of that stack
  ExistingBackupBucket:
    Type: String
    Default: ''
    Description: Output BackupBucketName of that stack. Without it, no later erasure reaches the old backup
  PermissionsBoundary:
    Type: String
    Default: ''
    Description: ARN of an IAM policy that becomes the permissions boundary of every role; empty for none
    AllowedPattern: '(arn:[a-z-]+:iam::([0-9]{12}|aws):policy/.+)?'
    ConstraintDescription: must be empty, or the ARN of an IAM policy

Rules:
  # With another key, each address could be registered a second time.
  DataKeepsItsHashKey:
    RuleCondition: !Not [!Equals [!Ref ExistingBucket, '']]
    Assertions:
      - AssertDescription: ExistingBucket needs ExistingHashKey
        Assert: !Not [!Equals [!Ref ExistingHashKey, '']]

Conditions:
  CreateHashKey: !Equals [!Ref ExistingHashKey, '']
  HasBackup: !Not [!Equals [!Ref BackupIntervalHours, 0]]
  HasPermissionsBoundary: !Not [!Equals [!Ref PermissionsBoundary, '']]

Globals:
  Function:
    Runtime: nodejs24.x # the newest that `sam build` accepts
    Architectures: [arm64]
    # Some new accounts refuse more.
    MemorySize: 512
    Timeout: 60
    PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
    LoggingConfig:
      LogGroup: !Ref Logs
    Environment:
      Variables:
        LEAT_URL: !GetAtt Leat.Outputs.Endpoint
        TOKEN_SECRET: !Ref Token

Resources:
  Leat:
    Type: AWS::Serverless::Application
    Properties:
      Location: vendor/leat-aws/template.yaml
      Parameters:
        Subscriptions: enabled
        SubscriptionQueues: !GetAtt Queue.Arn
        # A new account has only ten concurrent invocations for all functions.
        DeliveryConcurrency: 2
        AlarmEmail: !Ref AlarmEmail
        BackupIntervalHours: !Ref BackupIntervalHours
        BackupMemorySize: 512
        ExistingBucket: !Ref ExistingBucket
        ExistingBackupBucket: !Ref ExistingBackupBucket
        PermissionsBoundary: !Ref PermissionsBoundary

  Web:
    Type: AWS::Serverless::Function
    # New code appends events only when their subscriptions exist.
    DependsOn: Deployment
    Metadata: { SkipBuild: true }
    Properties:
      CodeUri: dist/
      Description: Pages of the shop
      Handler: lambda.web
      FunctionUrlConfig:
        AuthType: NONE
      Environment:
        Variables:
          HASH_KEY_SECRET: !If [CreateHashKey, !Ref HashKey, !Ref ExistingHashKey]
          COOKIE_KEY_SECRET: !Ref CookieKey
          STAFF_PASSWORD_SECRET: !Ref StaffPassword
          SECONDS_TO_PAY: !Ref SecondsToPay
      Policies:
        - Statement:
            - Effect: Allow
              Action: secretsmanager:GetSecretValue
              Resource:
                - !GetAtt Token.Id
                - !If [CreateHashKey, !GetAtt HashKey.Id, !Ref ExistingHashKey]
                - !GetAtt CookieKey.Id
                - !GetAtt StaffPassword.Id

  Reactions:
    Type: AWS::Serverless::Function
    Metadata: { SkipBuild: true }
    Properties:
      CodeUri: dist/
      Description: Mails, deadlines and reminders of the shop
      Handler: lambda.react
      Role: !GetAtt ReactionsRole.Arn
      Events:
        Messages:
          Type: SQS
          Properties:
            Queue: !GetAtt Queue.Arn
            # Five mails that each reach their time limit fit into one invocation.
            BatchSize: 5
            # Without this, the trigger deletes the messages that have failed.
            FunctionResponseTypes: [ReportBatchItemFailures]
            ScalingConfig:
              MaximumConcurrency: 2

  # The default role of SAM could read and delete the messages of every queue in the account.
  ReactionsRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: { Service: lambda.amazonaws.com }
            Action: sts:AssumeRole
      Policies:
        - PolicyName: reactions
          PolicyDocument:
            Version: '2012-10-17'
            # Add what your mail service needs here. SAM ignores the `Policies` of a function that has a `Role`.
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !GetAtt Token.Id
              - Effect: Allow
                Action: [sqs:ReceiveMessage, sqs:DeleteMessage, sqs:GetQueueAttributes]
                Resource: !GetAtt Queue.Arn
              - Effect: Allow
                Action: [logs:CreateLogStream, logs:PutLogEvents]
                Resource: !GetAtt Logs.Arn

  # A message that has failed for an hour becomes a dead letter.
  Queue:
    Type: AWS::SQS::Queue
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      VisibilityTimeout: 360
      MessageRetentionPeriod: 1209600
      RedrivePolicy:
        deadLetterTargetArn: !GetAtt DeadLetters.Arn
        maxReceiveCount: 10

  # Leat counts an event in the queue as delivered, so its alarms do not notice a trigger that has stopped.
  QueueAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: An event has waited 15 minutes for its reaction. The queue deletes it after 14 days
      Namespace: AWS/SQS
      MetricName: ApproximateAgeOfOldestMessage
      Dimensions:
        - Name: QueueName
          Value: !GetAtt Queue.QueueName
      Statistic: Maximum
      Period: 300
      EvaluationPeriods: 1
      Threshold: 900
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!GetAtt Leat.Outputs.AlarmTopicArn]
      OKActions: [!GetAtt Leat.Outputs.AlarmTopicArn]

  DeadLetters:
    Type: AWS::SQS::Queue
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      MessageRetentionPeriod: 1209600

  DeadLettersAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A reaction of the shop keeps failing. Correct it, and redrive the dead letters within 14 days
      Namespace: AWS/SQS
      MetricName: ApproximateNumberOfMessagesVisible
      Dimensions:
        - Name: QueueName
          Value: !GetAtt DeadLetters.QueueName
      Statistic: Maximum
      Period: 300
      EvaluationPeriods: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!GetAtt Leat.Outputs.AlarmTopicArn]
      OKActions: [!GetAtt Leat.Outputs.AlarmTopicArn]

  # The only function of the shop that can read the root token. It has no address.
  Setup:
    Type: AWS::Serverless::Function
    # `sam build` runs the Makefile once, which builds the code of all functions. It needs CodeUri outside of Globals.
    Metadata: { BuildMethod: makefile, ContextPath: ., WorkingDirectory: . }
    Properties:
      CodeUri: dist/
      Description: Creates the stream of the shop, issues its token, and subscribes
      Handler: lambda.setup
      Timeout: 240
      AutoPublishAlias: current
      Environment:
        Variables:
          ROOT_TOKEN_SECRET: !GetAtt Leat.Outputs.RootTokenArn
      Policies:
        - Statement:
            - Effect: Allow
              Action: secretsmanager:GetSecretValue
              Resource: !GetAtt Leat.Outputs.RootTokenArn
            - Effect: Allow
              Action: [secretsmanager:GetSecretValue, secretsmanager:PutSecretValue]
              Resource: !GetAtt Token.Id

  # CloudFormation calls Setup whenever a property changes, also in a rollback. If that fails, the deployment fails.
  Deployment:
    Type: Custom::Deployment
    # A new subscription sends events only when its reaction exists.
    DependsOn: Reactions
    Properties:
      ServiceToken: !GetAtt Setup.Arn
      ServiceTimeout: 300
      # Each build has its time in a file, and so is a new version.
      Code: !Ref Setup.Version
      Queue: !GetAtt Queue.QueueName
      SecondsToPay: !Ref SecondsToPay

  Token:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: Access token of the shop, which Setup issues
      SecretString: '{}'

  # It belongs to the data, so it outlasts the stack as the bucket does.
  HashKey:
    Type: AWS::SecretsManager::Secret
    Condition: CreateHashKey
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      Description: Key for the hashes of email addresses. Never change it
      GenerateSecretString:
        ExcludePunctuation: true

  CookieKey:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: Key that signs cookies. A new one signs everybody out
      GenerateSecretString:
        ExcludePunctuation: true

  StaffPassword:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Name: !Sub '${AWS::StackName}-staff-password'
      Description: Password of the pages under /staff
      GenerateSecretString:
        ExcludePunctuation: true

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      RetentionInDays: 30

Outputs:
  Endpoint:
    Description: Address of the shop
    Value: !GetAtt WebUrl.FunctionUrl
  StaffPasswordCommand:
    Description: Prints the password of the staff as SecretString
    Value: !Sub 'aws secretsmanager get-secret-value --secret-id ${AWS::StackName}-staff-password'
  LeatEndpoint:
    Description: Address of Leat and its console
    Value: !GetAtt Leat.Outputs.Endpoint
  RootTokenCommand:
    Description: Prints the root token of Leat as SecretString
    Value: !GetAtt Leat.Outputs.TokenCommand
  LogGroupName:
    Description: Log of the shop, which also has the mails
    Value: !Ref Logs
  BucketName:
    Description: Bucket with the data; deleting the stack does not delete it
    Value: !GetAtt Leat.Outputs.BucketName
  BackupBucketName:
    Condition: HasBackup
    Description: Bucket with the backup; deleting the stack does not delete it
    Value: !GetAtt Leat.Outputs.BackupBucketName
  HashKeySecret:
    Description: Secret with the hash key; deleting the stack does not delete it
    Value: !If [CreateHashKey, !GetAtt HashKey.Id, !Ref ExistingHashKey]
