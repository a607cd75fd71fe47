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
    Handler: bootstrap
    Runtime: provided.al2023
    Architectures: [arm64]
    # Some new accounts refuse more.
    MemorySize: 512
    Timeout: 60
    LoggingConfig:
      LogGroup: !Ref Logs
    Environment:
      Variables:
        STORE: !Sub 's3://${Leat.Outputs.BucketName}/leat'
        DELIVERY_QUEUE: !GetAtt Leat.Outputs.DeliveryQueueArn
        REACTIONS_QUEUE: !GetAtt Queue.Arn

Resources:
  # The bucket, and the functions that sweep it, deliver subscriptions and serve the console.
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

  Api:
    Type: AWS::Serverless::Function
    # New code appends events only when their subscriptions exist.
    DependsOn: Deployment
    Metadata: { SkipBuild: true }
    Properties:
      CodeUri: dist/shop/
      Description: API of the shop
      Role: !GetAtt ApiRole.Arn
      FunctionUrlConfig:
        # The API has no login of its own. Add one before you make it public.
        AuthType: AWS_IAM
      Environment:
        Variables:
          SHOP_FUNCTION: api
          HASH_KEY_SECRET: !If [CreateHashKey, !Ref HashKey, !Ref ExistingHashKey]

  # Orders reach the bucket without a call to Leat's functions, so the alarms of the nested stack do not notice them.
  FailuresAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Requests to the shop fail with 5xx, because it cannot use the bucket, crashes or times out
      Namespace: AWS/Lambda
      MetricName: Url5xxCount
      Dimensions:
        - Name: FunctionName
          Value: !Ref Api
      Statistic: Sum
      Period: 60
      # A single 5xx also occurs on a healthy day.
      EvaluationPeriods: 60
      DatapointsToAlarm: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!GetAtt Leat.Outputs.AlarmTopicArn]
      OKActions: [!GetAtt Leat.Outputs.AlarmTopicArn]

  # Url5xxCount may miss timeouts and crashes.
  ApiErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The function that takes orders cannot start, crashes, runs out of memory or times out
      Namespace: AWS/Lambda
      MetricName: Errors
      Dimensions:
        - Name: FunctionName
          Value: !Ref Api
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!GetAtt Leat.Outputs.AlarmTopicArn]
      OKActions: [!GetAtt Leat.Outputs.AlarmTopicArn]

  ThrottlesAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Requests to the shop are rejected because Lambda has no concurrency left
      Namespace: AWS/Lambda
      MetricName: Throttles
      Dimensions:
        - Name: FunctionName
          Value: !Ref Api
      Statistic: Sum
      Period: 300
      EvaluationPeriods: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!GetAtt Leat.Outputs.AlarmTopicArn]
      OKActions: [!GetAtt Leat.Outputs.AlarmTopicArn]

  Reactions:
    Type: AWS::Serverless::Function
    Metadata: { SkipBuild: true }
    Properties:
      CodeUri: dist/shop/
      Description: Mails and deadlines of the shop
      Role: !GetAtt ReactionsRole.Arn
      Environment:
        Variables:
          SHOP_FUNCTION: reactions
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

  Setup:
    Type: AWS::Serverless::Function
    # `sam build` runs the Makefile once, which builds the code of all functions. It needs CodeUri outside of Globals.
    Metadata: { BuildMethod: makefile, ContextPath: ., WorkingDirectory: . }
    Properties:
      CodeUri: dist/shop/
      Description: Creates the stream of the shop, and subscribes
      Role: !GetAtt SetupRole.Arn
      Timeout: 240
      AutoPublishAlias: current
      Environment:
        Variables:
          SHOP_FUNCTION: setup

  # CloudFormation calls Setup whenever a property changes, also in a rollback. If that fails, the deployment fails.
  Deployment:
    Type: Custom::Deployment
    # A new subscription sends events only when its reaction exists.
    DependsOn: Reactions
    Properties:
      ServiceToken: !GetAtt Setup.Arn
      ServiceTimeout: 300
      # Each build contains its time, and so is a new version.
      Code: !Ref Setup.Version
      Queue: !GetAtt Queue.QueueName
      SecondsToPay: !Ref SecondsToPay

  # What the library needs. No access token limits it, so each function can read and change all streams of the store.
  StorePolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
            Resource: !Sub 'arn:${AWS::Partition}:s3:::${Leat.Outputs.BucketName}/leat/*'
          # Without this permission, or with a condition on the prefix, S3 answers 403 instead of 404 for missing keys.
          - Effect: Allow
            Action: s3:ListBucket
            Resource: !Sub 'arn:${AWS::Partition}:s3:::${Leat.Outputs.BucketName}'
          - Effect: Allow
            Action: sqs:SendMessage
            Resource: !GetAtt Leat.Outputs.DeliveryQueueArn
          - Effect: Allow
            Action: [logs:CreateLogStream, logs:PutLogEvents]
            Resource: !GetAtt Logs.Arn

  # The default roles of SAM could write to every log group, and read every queue, in the account.
  ApiRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: { Service: lambda.amazonaws.com }
            Action: sts:AssumeRole
      ManagedPolicyArns: [!Ref StorePolicy]
      Policies:
        - PolicyName: api
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !If [CreateHashKey, !GetAtt HashKey.Id, !Ref ExistingHashKey]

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
      ManagedPolicyArns: [!Ref StorePolicy]
      Policies:
        - PolicyName: reactions
          PolicyDocument:
            Version: '2012-10-17'
            # Add what your mail service needs here. SAM ignores the `Policies` of a function that has a `Role`.
            Statement:
              - Effect: Allow
                Action: [sqs:ReceiveMessage, sqs:DeleteMessage, sqs:GetQueueAttributes]
                Resource: !GetAtt Queue.Arn

  SetupRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: { Service: lambda.amazonaws.com }
            Action: sts:AssumeRole
      ManagedPolicyArns: [!Ref StorePolicy]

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

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      RetentionInDays: 30

Outputs:
  Endpoint:
    Description: Address of the shop
    Value: !GetAtt ApiUrl.FunctionUrl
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
