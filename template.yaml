# Leat on AWS Lambda: a function with a URL, a bucket and a root token. docs/operate/deploy-aws.md describes the deployment.
AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: Leat, an event store and stream store on a bucket

Parameters:
  Gateway:
    Type: String
    Default: function-url
    Description: >-
      How requests reach the function. Choose http-api in a region without Function URLs. An HTTP API does not stream
      responses, and stream names must not contain / ? # or %. Changing the gateway changes the address
    AllowedValues: [function-url, http-api]
  ExistingBucket:
    Type: String
    Default: ''
    Description: >-
      Bucket with the data of a deleted stack, or one that you configured with `leat setup`. Empty creates a bucket.
      Leat uses the keys under leat/
    AllowedPattern: '([A-Za-z0-9._-]{3,63})?'
    ConstraintDescription: must be empty, or the name of a bucket
  ExpressZone:
    Type: String
    Default: ''
    Description: >-
      Availability zone, such as use1-az4, in which to create an express store for faster appends. Empty creates none
    AllowedPattern: '[a-z0-9-]{0,14}'
    ConstraintDescription: must be empty, or the id of a zone, such as use1-az4
  ExistingExpressBucket:
    Type: String
    Default: ''
    Description: Directory bucket with the express store of ExistingBucket, if it has one
    AllowedPattern: '([A-Za-z0-9._-]{3,63})?'
    ConstraintDescription: must be empty, or the name of a bucket
  BackupIntervalHours:
    # A Number could have a fraction, with which the backup function would not start.
    Type: String
    Default: '0'
    Description: Hours between two backups into a second bucket; 0 makes none
    AllowedPattern: '([0-9]|[1-9][0-9]|[1-6][0-9]{2}|7[01][0-9]|720)'
    ConstraintDescription: must be a whole number from 0 to 720
  BackupKeepDays:
    Type: String
    Default: '90'
    Description: Days after which a generation of the backup is removed. The newest one always stays
    AllowedPattern: '([1-9][0-9]{0,3}|[12][0-9]{4}|3[0-5][0-9]{3}|36[0-4][0-9]{2}|36500)'
    ConstraintDescription: must be a whole number from 1 to 36500
  BackupMemorySize:
    Type: Number
    Default: 1024
    Description: Memory of the backup function in MB. 512 is enough, and some new accounts refuse more
    MinValue: 512
    MaxValue: 10240
  ExistingBackupBucket:
    Type: String
    Default: ''
    Description: >-
      Bucket for the backup in this region, perhaps of another account, whose bucket policy must then admit BackupRole.
      Empty creates a bucket. Leat uses the keys under leat-backup/
    AllowedPattern: '([A-Za-z0-9._-]{3,63})?'
    ConstraintDescription: must be empty, or the name of a bucket
  Subscriptions:
    Type: String
    Default: disabled
    Description: Whether to add the queue and the function that deliver subscriptions
    AllowedValues: [enabled, disabled]
  SubscriptionQueues:
    Type: String
    Default: ''
    Description: ARNs of the SQS queues to which subscriptions may send events, separated by commas. Needs Subscriptions
    AllowedPattern: '(arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_.-]+(,arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_.-]+)*)?'
    ConstraintDescription: must be ARNs of queues, separated by commas without spaces
  DeliveryConcurrency:
    Type: Number
    Default: 5
    Description: Largest number of concurrent invocations that deliver subscriptions
    MinValue: 2
    MaxValue: 1000
  MemorySize:
    Type: Number
    Default: 512
    Description: Memory of the function in MB; more memory also means a faster processor
    MinValue: 256
    MaxValue: 10240
  Timeout:
    Type: Number
    Default: 60
    Description: >-
      Time limit of a request in seconds. A live read ends shortly before, and the client continues it. AWS also bills
      the time that a live read waits
    MinValue: 10
    MaxValue: 900
  ReservedConcurrency:
    Type: Number
    Default: -1
    Description: >-
      Largest number of concurrent requests, which limits the costs of a public address. -1 sets no limit: new accounts
      cannot reserve concurrency
    MinValue: -1
  DefaultStorageClass:
    Type: String
    Default: standard
    Description: Storage class of new streams that do not set one
    AllowedValues: [standard, express]
  LogLevel:
    Type: String
    Default: warn
    Description: Log level, or levels by module, such as info,leat::engine=debug. `info` logs every request
    AllowedPattern: '(?i:( *|[\w :-]+=)(off|error|warn|info|debug|trace|[0-5]) *(,( *|[\w :-]+=)(off|error|warn|info|debug|trace|[0-5]) *)*)?'
    ConstraintDescription: must be off, error, warn, info, debug or trace, or such levels by module
  LogRetentionDays:
    Type: Number
    Default: 30
    AllowedValues: [1, 3, 5, 7, 14, 30, 60, 90, 120, 180, 365, 400, 545, 731, 1827, 3653]
  AlarmEmail:
    Type: String
    Default: ''
    Description: Email address that receives alarms; empty for none
  AlarmDollarsPerDay:
    Type: Number
    Default: 10
    Description: Estimated cost of requests, in US dollars a day, above which an alarm is raised
    MinValue: 0
  PermissionsBoundary:
    Type: String
    Default: ''
    Description: ARN of an IAM policy that becomes the permissions boundary of every role; empty for none
    AllowedPattern: '(arn:[a-z-]+:iam::([0-9]{12}|aws):policy/.+)?'
    ConstraintDescription: must be empty, or the ARN of an IAM policy

Rules:
  # Otherwise, the function would have no address in the regions of LacksFunctionUrls.
  GatewayIsSupported:
    RuleCondition: !Equals [!Ref Gateway, function-url]
    Assertions:
      - AssertDescription: CloudFormation cannot create a Function URL in this region. Set Gateway to http-api
        Assert: !Not
          - Fn::Contains:
              - [ap-east-2, ap-south-2, ap-southeast-4, ap-southeast-5, ap-southeast-6, ap-southeast-7, ca-west-1,
                 cn-northwest-1, eu-central-2, il-central-1, me-central-1, mx-central-1, us-gov-east-1, us-gov-west-1]
              - !Ref AWS::Region
  # CloudFormation knows the type there, so the deployment would fail only after it has created the bucket.
  HttpApiIsSupported:
    RuleCondition: !Equals [!Ref Gateway, http-api]
    Assertions:
      - AssertDescription: This region has neither HTTP APIs nor Function URLs. Use another region, or run servers
        Assert: !Not [!Equals [!Ref AWS::Region, mx-central-1]]
  # Otherwise, ExpressZone would be ignored in the regions of LacksDirectoryBuckets.
  ExpressZoneIsSupported:
    RuleCondition: !Not [!Equals [!Ref ExpressZone, '']]
    Assertions:
      - AssertDescription: CloudFormation cannot create an express store in this region. Leave ExpressZone empty
        Assert: !Not
          - Fn::Contains:
              - [ap-east-2, ap-south-2, ap-southeast-4, ap-southeast-5, ap-southeast-6, ap-southeast-7, ca-west-1,
                 cn-northwest-1, eu-central-2, il-central-1, me-central-1, mx-central-1, us-gov-east-1, us-gov-west-1,
                 eu-south-1, eu-south-2]
              - !Ref AWS::Region

Conditions:
  # CloudFormation does not know the type of ApiUrl in these regions. One `Or` can have ten conditions.
  LacksFunctionUrls: !Or
    - !Or
      - !Equals [!Ref AWS::Region, ap-east-2]
      - !Equals [!Ref AWS::Region, ap-south-2]
      - !Equals [!Ref AWS::Region, ap-southeast-4]
      - !Equals [!Ref AWS::Region, ap-southeast-5]
      - !Equals [!Ref AWS::Region, ap-southeast-6]
      - !Equals [!Ref AWS::Region, ap-southeast-7]
      - !Equals [!Ref AWS::Region, ca-west-1]
    - !Or
      - !Equals [!Ref AWS::Region, cn-northwest-1]
      - !Equals [!Ref AWS::Region, eu-central-2]
      - !Equals [!Ref AWS::Region, il-central-1]
      - !Equals [!Ref AWS::Region, me-central-1]
      - !Equals [!Ref AWS::Region, mx-central-1]
      - !Equals [!Ref AWS::Region, us-gov-east-1]
      - !Equals [!Ref AWS::Region, us-gov-west-1]
  # CloudFormation does not know the type of ExpressBucket in these regions.
  LacksDirectoryBuckets: !Or
    - !Condition LacksFunctionUrls
    - !Equals [!Ref AWS::Region, eu-south-1]
    - !Equals [!Ref AWS::Region, eu-south-2]
  HasHttpApi: !Equals [!Ref Gateway, http-api]
  HasFunctionUrl: !And [!Not [!Condition LacksFunctionUrls], !Not [!Condition HasHttpApi]]
  CreateBucket: !Equals [!Ref ExistingBucket, '']
  CreateExpressBucket: !And
    - !Not [!Condition LacksDirectoryBuckets]
    - !Not [!Equals [!Ref ExpressZone, '']]
    - !Equals [!Ref ExistingExpressBucket, '']
  HasExpressBucket: !Or [!Condition CreateExpressBucket, !Not [!Equals [!Ref ExistingExpressBucket, '']]]
  HasBackup: !Not [!Equals [!Ref BackupIntervalHours, 0]]
  LacksBackupBucket: !Equals [!Ref ExistingBackupBucket, '']
  CreateBackupBucket: !And [!Condition HasBackup, !Condition LacksBackupBucket]
  HasSubscriptions: !Equals [!Ref Subscriptions, enabled]
  HasSubscriptionQueues: !And [!Condition HasSubscriptions, !Not [!Equals [!Ref SubscriptionQueues, '']]]
  HasReservedConcurrency: !Not [!Equals [!Ref ReservedConcurrency, -1]]
  HasAlarmEmail: !Not [!Equals [!Ref AlarmEmail, '']]
  HasPermissionsBoundary: !Not [!Equals [!Ref PermissionsBoundary, '']]

Globals:
  Function:
    # All functions run the same binary.
    CodeUri: .
    Architectures: [x86_64]
    Handler: bootstrap
    Runtime: provided.al2023
    Environment:
      Variables:
        LEAT_STORE: !Sub
          - s3://${Name}/leat
          - Name: !If [CreateBucket, !Ref Bucket, !Ref ExistingBucket]
        LEAT_EXPRESS_STORE: !If
          - HasExpressBucket
          - !Sub
            - s3://${Name}/leat
            - Name: !If [CreateExpressBucket, !Ref ExpressBucket, !Ref ExistingExpressBucket]
          - !Ref AWS::NoValue
        LEAT_DELIVERY_QUEUE: !If [HasSubscriptions, !Ref DeliveryQueue, !Ref AWS::NoValue]
        LEAT_SUBSCRIPTION_QUEUES: !If [HasSubscriptionQueues, !Ref SubscriptionQueues, !Ref AWS::NoValue]
        LEAT_LOG_FORMAT: json

Resources:
  # Contains all data, except for the newest records of express streams. Deleting the stack does not delete the bucket.
  Bucket:
    Type: AWS::S3::Bucket
    Condition: CreateBucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true
      OwnershipControls:
        Rules:
          - ObjectOwnership: BucketOwnerEnforced
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault:
              SSEAlgorithm: AES256
      NotificationConfiguration: !If
        - HasSubscriptions
        - QueueConfigurations:
            - Event: s3:ObjectCreated:*
              # S3 tests the queue, so its policy must exist. DependsOn cannot have a condition.
              Queue: !Select [0, [!GetAtt DeliveryQueue.Arn, !Ref DeliveryQueuePolicy]]
              Filter:
                S3Key:
                  Rules:
                    - { Name: prefix, Value: leat/feed-markers/ }
        - !Ref AWS::NoValue
      # Versioning must stay off: every append overwrites the same object, and S3 answers 503 for objects with very many
      # versions.
      # The rules for `data/` delete what the sweeper has missed.
      LifecycleConfiguration:
        # The same rules as those of `leat setup`, which therefore changes nothing in this bucket.
        Rules:
          - Id: leat-inbox:leat
            Status: Enabled
            Prefix: leat/inbox/
            ExpirationInDays: 1
          - Id: leat-uploads:leat
            Status: Enabled
            Prefix: leat/
            AbortIncompleteMultipartUpload:
              DaysAfterInitiation: 1
          - Id: leat-data-4d:leat
            Status: Enabled
            Prefix: leat/data/4d/
            ExpirationInDays: 4
          - Id: leat-data-32d:leat
            Status: Enabled
            Prefix: leat/data/32d/
            ExpirationInDays: 32
          - Id: leat-data-400d:leat
            Status: Enabled
            Prefix: leat/data/400d/
            ExpirationInDays: 400

  # Contains the newest records of express streams. Deleting the stack does not delete it, but undoing its creation does.
  ExpressBucket:
    Type: AWS::S3Express::DirectoryBucket
    Condition: CreateExpressBucket
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      # The last part of the stack's id is a UUID. The name may have 63 characters.
      BucketName: !Sub
        - leat-${Id}--${ExpressZone}--x-s3
        - Id: !Select [2, !Split [/, !Ref AWS::StackId]]
      LocationName: !Ref ExpressZone
      DataRedundancy: SingleAvailabilityZone

  RootToken:
    Type: AWS::SecretsManager::Secret
    Properties:
      Name: !Sub '${AWS::StackName}-root-token'
      Description: Root token of Leat
      GenerateSecretString:
        PasswordLength: 48
        ExcludePunctuation: true

  Api:
    Type: AWS::Serverless::Function
    Metadata:
      BuildMethod: rust-cargolambda
      BuildProperties: { Binary: leat }
    Properties:
      Description: API of Leat
      MemorySize: !Ref MemorySize
      Timeout: !Ref Timeout
      ReservedConcurrentExecutions: !If [HasReservedConcurrency, !Ref ReservedConcurrency, !Ref AWS::NoValue]
      Role: !GetAtt ApiRole.Arn
      LoggingConfig:
        LogGroup: !Ref Logs
        LogFormat: JSON
        # Without the three lines that AWS Lambda logs for each request.
        SystemLogLevel: WARN
        # LEAT_LOG selects the messages.
        ApplicationLogLevel: TRACE
      Environment:
        Variables:
          # Must match InvokeMode below.
          LEAT_RESPONSES: !If [HasHttpApi, buffer, stream]
          LEAT_ROOT_TOKEN_SECRET: !Ref RootToken
          LEAT_DEFAULT_STORAGE_CLASS: !Ref DefaultStorageClass
          LEAT_LOCATION: !Sub 'aws:${AWS::Region}'
          LEAT_LOG: !Ref LogLevel

  # These three have the names that SAM gives to those of a FunctionUrlConfig. With another name, a stack would get a new URL.
  ApiUrl:
    Type: AWS::Lambda::Url
    Condition: HasFunctionUrl
    Properties:
      TargetFunctionArn: !Ref Api
      # Leat checks the root token and handles CORS itself.
      AuthType: NONE
      InvokeMode: RESPONSE_STREAM

  ApiUrlPublicPermissions:
    Type: AWS::Lambda::Permission
    Condition: HasFunctionUrl
    Properties:
      Action: lambda:InvokeFunctionUrl
      FunctionName: !Ref Api
      Principal: '*'
      FunctionUrlAuthType: NONE

  ApiURLInvokeAllowPublicAccess:
    Type: AWS::Lambda::Permission
    Condition: HasFunctionUrl
    Properties:
      Action: lambda:InvokeFunction
      FunctionName: !Ref Api
      Principal: '*'
      InvokedViaFunctionUrl: true

  HttpApi:
    Type: AWS::ApiGatewayV2::Api
    Condition: HasHttpApi
    Properties:
      Name: !Ref AWS::StackName
      ProtocolType: HTTP

  HttpApiIntegration:
    Type: AWS::ApiGatewayV2::Integration
    Condition: HasHttpApi
    Properties:
      ApiId: !Ref HttpApi
      IntegrationType: AWS_PROXY
      IntegrationUri: !GetAtt Api.Arn
      PayloadFormatVersion: '2.0'

  HttpApiRoute:
    Type: AWS::ApiGatewayV2::Route
    Condition: HasHttpApi
    Properties:
      ApiId: !Ref HttpApi
      RouteKey: $default
      Target: !Sub 'integrations/${HttpApiIntegration}'

  HttpApiStage:
    Type: AWS::ApiGatewayV2::Stage
    Condition: HasHttpApi
    Properties:
      ApiId: !Ref HttpApi
      StageName: $default
      AutoDeploy: true

  HttpApiPermission:
    Type: AWS::Lambda::Permission
    Condition: HasHttpApi
    Properties:
      Action: lambda:InvokeFunction
      FunctionName: !Ref Api
      Principal: apigateway.amazonaws.com
      SourceArn: !Sub 'arn:${AWS::Partition}:execute-api:${AWS::Region}:${AWS::AccountId}:${HttpApi}/*'

  # Runs the same binary to delete expired and deleted data.
  Sweeper:
    Type: AWS::Serverless::Function
    Metadata:
      BuildMethod: rust-cargolambda
      BuildProperties: { Binary: leat }
    Properties:
      Description: Sweeper of Leat
      MemorySize: 512
      Timeout: 900
      Role: !GetAtt SweeperRole.Arn
      LoggingConfig:
        LogGroup: !Ref Logs
      Environment:
        Variables:
          LEAT_ROLE: sweep
          # SweeperLag and SubscriptionLag use messages of this level.
          LEAT_LOG: info
      # The next scheduled sweep repeats failed work.
      EventInvokeConfig:
        MaximumRetryAttempts: 0
      Events:
        Schedule:
          Type: ScheduleV2
          Properties:
            # Otherwise, the schedules of two stacks have the same name.
            OmitName: true
            ScheduleExpression: rate(10 minutes)
            PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
            RetryPolicy:
              MaximumRetryAttempts: 0

  # The default roles of SAM could write to all log groups of the account.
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
        - PolicyName: root-token
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Ref RootToken

  SweeperRole:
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

  StorePolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      Description: Access to the buckets and the log group of Leat
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
            Resource: !Sub
              - arn:${AWS::Partition}:s3:::${Name}/leat/*
              - Name: !If [CreateBucket, !Ref Bucket, !Ref ExistingBucket]
          # Without this permission, or with a condition on the prefix, S3 answers 403 instead of 404 for missing keys.
          - Effect: Allow
            Action: s3:ListBucket
            Resource: !Sub
              - arn:${AWS::Partition}:s3:::${Name}
              - Name: !If [CreateBucket, !Ref Bucket, !Ref ExistingBucket]
          - !If
            - HasExpressBucket
            - Effect: Allow
              Action: s3express:CreateSession
              Resource: !Sub
                - arn:${AWS::Partition}:s3express:${AWS::Region}:${AWS::AccountId}:bucket/${Name}
                - Name: !If [CreateExpressBucket, !Ref ExpressBucket, !Ref ExistingExpressBucket]
            - !Ref AWS::NoValue
          - !If
            - HasSubscriptions
            - Effect: Allow
              Action: sqs:SendMessage
              Resource: !GetAtt DeliveryQueue.Arn
            - !Ref AWS::NoValue
          - Effect: Allow
            Action: [logs:CreateLogStream, logs:PutLogEvents]
            Resource: !GetAtt Logs.Arn

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub '/leat/${AWS::StackName}'
      RetentionInDays: !Ref LogRetentionDays

  AlarmTopic:
    Type: AWS::SNS::Topic
    Properties:
      Subscription: !If
        - HasAlarmEmail
        - - Protocol: email
            Endpoint: !Ref AlarmEmail
        - !Ref AWS::NoValue

  # A single 5xx also occurs on a healthy day, for example if a stream is deleted during an append. So this alarm needs
  # two failing minutes in an hour. More would hide the outage of a quiet application.
  FailuresAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Requests fail with 5xx: the bucket or the root token cannot be used, the function crashes or reaches its time
        limit, or a client needs a server (501)
      Namespace: !If [HasHttpApi, AWS/ApiGateway, AWS/Lambda]
      MetricName: !If [HasHttpApi, 5xx, Url5xxCount]
      Dimensions:
        - !If
          - HasHttpApi
          - { Name: ApiId, Value: !Ref HttpApi }
          - { Name: FunctionName, Value: !Ref Api }
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  # Url5xxCount may miss timeouts and crashes.
  ApiErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The function of the API cannot start, crashes, runs out of memory or times out. See its log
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
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  # A live read sends its error inside a response with the status 200, so only the log shows it.
  LoggedFailures:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.cause = "unavailable" }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: LoggedFailures
          MetricValue: '1'

  LoggedFailuresAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Requests or followers fail, perhaps without a 5xx, because the bucket fails or is slow. Search the log for the
        cause "unavailable"
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: LoggedFailures
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  # One such line raises the alarm, which ends after an hour without another.
  InternalFailures:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.cause = "internal" || $.cause = "memory" }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: InternalFailures
          MetricValue: '1'

  InternalFailuresAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A request or follower has failed because of damaged data, a defect or full memory. Search the log for the causes
        "internal" and "memory"
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: InternalFailures
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  ThrottlesAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Requests are rejected because the function has reached its largest concurrency
      Namespace: AWS/Lambda
      MetricName: Throttles
      Dimensions:
        - Name: FunctionName
          Value: !Ref Api
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  # Each function logs the price of its requests to S3.
  StoreCost:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.StoreDollars > 0 }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: StoreDollars
          MetricValue: $.StoreDollars

  CostAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: !Sub >-
        If the traffic of the last hour continues, the functions and their requests cost more than ${AlarmDollarsPerDay} US
        dollars a day
      Metrics:
        - Id: cost
          Label: US dollars a day
          # infra/costs.py has the prices. A metric without data counts as 0.
          Expression: !Sub >-
            24 * (store + calls + messages
            + (api_ms * ${MemorySize} + sweeper_ms * 512 + backup_mb_ms + delivery_mb_ms) / 1024000 * 0.0000166667)
        - Id: calls
          ReturnData: false
          Expression: !If [HasHttpApi, requests * 0.0000012, requests * 0.0000002]
        # An invocation and three requests to SQS.
        - Id: messages
          ReturnData: false
          Expression: !If [HasSubscriptions, deliveries * 0.0000014, requests * 0]
        - Id: backup_mb_ms
          ReturnData: false
          Expression: !If [HasBackup, !Sub 'backup_ms * ${BackupMemorySize}', requests * 0]
        - Id: delivery_mb_ms
          ReturnData: false
          Expression: !If [HasSubscriptions, delivery_ms * 512, requests * 0]
        - Id: store
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: !Sub 'Leat/${AWS::StackName}'
              MetricName: StoreDollars
            Period: 3600
            Stat: Sum
        - Id: requests
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda
              MetricName: Invocations
              Dimensions: [{ Name: FunctionName, Value: !Ref Api }]
            Period: 3600
            Stat: Sum
        - Id: api_ms
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda
              MetricName: Duration
              Dimensions: [{ Name: FunctionName, Value: !Ref Api }]
            Period: 3600
            Stat: Sum
        - Id: sweeper_ms
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda
              MetricName: Duration
              Dimensions: [{ Name: FunctionName, Value: !Ref Sweeper }]
            Period: 3600
            Stat: Sum
        - !If
          - HasBackup
          - Id: backup_ms
            ReturnData: false
            MetricStat:
              Metric:
                Namespace: AWS/Lambda
                MetricName: Duration
                Dimensions: [{ Name: FunctionName, Value: !Ref Backup }]
              Period: 3600
              Stat: Sum
          - !Ref AWS::NoValue
        - !If
          - HasSubscriptions
          - Id: deliveries
            ReturnData: false
            MetricStat:
              Metric:
                Namespace: AWS/Lambda
                MetricName: Invocations
                Dimensions: [{ Name: FunctionName, Value: !Ref Delivery }]
              Period: 3600
              Stat: Sum
          - !Ref AWS::NoValue
        - !If
          - HasSubscriptions
          - Id: delivery_ms
            ReturnData: false
            MetricStat:
              Metric:
                Namespace: AWS/Lambda
                MetricName: Duration
                Dimensions: [{ Name: FunctionName, Value: !Ref Delivery }]
              Period: 3600
              Stat: Sum
          - !Ref AWS::NoValue
      EvaluationPeriods: 1
      Threshold: !Ref AlarmDollarsPerDay
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]

  SweeperErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        A sweep failed, could not process some streams, or is late to copy data before a lifecycle rule deletes it
      Namespace: AWS/Lambda
      MetricName: Errors
      Dimensions:
        - Name: FunctionName
          Value: !Ref Sweeper
      Statistic: Sum
      Period: 3600
      EvaluationPeriods: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  SweeperLag:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.lag_seconds >= 0 }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: SweeperLagSeconds
          MetricValue: $.lag_seconds
          Unit: Seconds

  SweeperLagAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: The sweeper is more than six hours late, or has stopped running (insufficient data)
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: SweeperLagSeconds
      Statistic: Maximum
      Period: 3600
      EvaluationPeriods: 3
      Threshold: 21600
      ComparisonOperator: GreaterThanThreshold
      # A new alarm has no data yet, so `breaching` would raise it. It starts in the state "insufficient data" without a
      # message, and sends one if it returns to that state because sweeps have stopped.
      TreatMissingData: missing
      InsufficientDataActions: [!Ref AlarmTopic]
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  # Deleting the stack does not delete the bucket. It must have no lifecycle rule: new generations need old objects.
  BackupBucket:
    Type: AWS::S3::Bucket
    Condition: CreateBackupBucket
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true

  # Each invocation continues the unfinished generation, or begins one if it is due.
  Backup:
    Type: AWS::Serverless::Function
    Condition: HasBackup
    Metadata:
      BuildMethod: rust-cargolambda
      BuildProperties: { Binary: leat }
    Properties:
      Description: Backup of Leat
      MemorySize: !Ref BackupMemorySize
      # Ends before the next invocation.
      Timeout: 840
      Role: !GetAtt BackupRole.Arn
      LoggingConfig:
        LogGroup: !Ref Logs
      Environment:
        Variables:
          LEAT_ROLE: backup
          LEAT_BACKUP: !Sub
            - s3://${Name}/leat-backup
            - Name: !If [LacksBackupBucket, !Ref BackupBucket, !Ref ExistingBackupBucket]
          LEAT_BACKUP_INTERVAL_HOURS: !Ref BackupIntervalHours
          LEAT_BACKUP_KEEP_DAYS: !Ref BackupKeepDays
      EventInvokeConfig:
        MaximumRetryAttempts: 0
      Events:
        Schedule:
          Type: ScheduleV2
          Properties:
            OmitName: true
            ScheduleExpression: rate(15 minutes)
            PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
            RetryPolicy:
              MaximumRetryAttempts: 0

  # The only role with rights to the backup. It cannot change Bucket; a session of the express store allows writes.
  BackupRole:
    Type: AWS::IAM::Role
    # The linter's list of actions lacks s3:GetBucketDefaultStorageClass.
    Metadata: { cfn-lint: { config: { ignore_checks: [W3037] } } }
    Condition: HasBackup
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
        - PolicyName: backup
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Deny
                Action: [s3:PutObject, s3:DeleteObject]
                Resource: !Sub
                  - arn:${AWS::Partition}:s3:::${Name}/leat/*
                  - Name: !If [CreateBucket, !Ref Bucket, !Ref ExistingBucket]
              - Effect: Allow
                Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
                Resource: !Sub
                  - arn:${AWS::Partition}:s3:::${Name}/leat-backup/*
                  - Name: !If [LacksBackupBucket, !Ref BackupBucket, !Ref ExistingBackupBucket]
              - Effect: Allow
                Action:
                  - s3:ListBucket
                  - s3:GetLifecycleConfiguration
                  - s3:GetBucketDefaultStorageClass
                  - s3:GetIntelligentTieringConfiguration
                Resource: !Sub
                  - arn:${AWS::Partition}:s3:::${Name}
                  - Name: !If [LacksBackupBucket, !Ref BackupBucket, !Ref ExistingBackupBucket]

  BackupAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasBackup
    Properties:
      AlarmDescription: >-
        The backup fails, takes longer than its interval, has found damage in the store, or has stopped running
        (insufficient data)
      Namespace: AWS/Lambda
      MetricName: Errors
      Dimensions:
        - Name: FunctionName
          Value: !Ref Backup
      Statistic: Sum
      Period: 3600
      EvaluationPeriods: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: missing
      InsufficientDataActions: [!Ref AlarmTopic]
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  # A message only names a feed or stream that may have work. If it is lost, the next sweep sends another one.
  DeliveryQueue:
    Type: AWS::SQS::Queue
    Condition: HasSubscriptions
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      # Longer than the timeout of Delivery.
      VisibilityTimeout: 150
      MessageRetentionPeriod: 3600
      SqsManagedSseEnabled: true

  DeliveryQueuePolicy:
    Type: AWS::SQS::QueuePolicy
    Condition: HasSubscriptions
    Properties:
      Queues: [!Ref DeliveryQueue]
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          # It cannot name Bucket, which depends on it.
          - Effect: Allow
            Principal: { Service: s3.amazonaws.com }
            Action: sqs:SendMessage
            Resource: !GetAtt DeliveryQueue.Arn
            Condition:
              StringEquals:
                aws:SourceAccount: !Ref AWS::AccountId

  Delivery:
    Type: AWS::Serverless::Function
    Condition: HasSubscriptions
    Metadata:
      BuildMethod: rust-cargolambda
      BuildProperties: { Binary: leat }
    Properties:
      Description: Delivery of the subscriptions of Leat
      MemorySize: 512
      Timeout: 120
      Role: !GetAtt DeliveryRole.Arn
      # It sends itself a delayed message for each retry. AWS would drop the 16th.
      RecursiveLoop: Allow
      LoggingConfig:
        LogGroup: !Ref Logs
        LogFormat: JSON
        SystemLogLevel: WARN
        ApplicationLogLevel: TRACE
      Environment:
        Variables:
          LEAT_ROLE: deliver
          LEAT_DELIVERY_QUEUE: !Ref DeliveryQueue
          # The key for signatures is derived from it.
          LEAT_ROOT_TOKEN_SECRET: !Ref RootToken
          LEAT_LOG: !Ref LogLevel
      Events:
        Messages:
          Type: SQS
          Properties:
            Queue: !GetAtt DeliveryQueue.Arn
            BatchSize: 10
            ScalingConfig:
              MaximumConcurrency: !Ref DeliveryConcurrency

  DeliveryRole:
    Type: AWS::IAM::Role
    Condition: HasSubscriptions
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
        - PolicyName: delivery
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Ref RootToken
              - Effect: Allow
                Action: [sqs:ReceiveMessage, sqs:DeleteMessage, sqs:GetQueueAttributes]
                Resource: !GetAtt DeliveryQueue.Arn
              - !If
                - HasSubscriptionQueues
                - Effect: Allow
                  Action: sqs:SendMessage
                  Resource: !Split [',', !Ref SubscriptionQueues]
                - !Ref AWS::NoValue

  # The sweeper measures the lag, so the alarm also works if Delivery does not run.
  SubscriptionLag:
    Type: AWS::Logs::MetricFilter
    Condition: HasSubscriptions
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.subscription_lag_seconds >= 0 }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: SubscriptionLagSeconds
          MetricValue: $.subscription_lag_seconds
          Unit: Seconds

  SubscriptionLagAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasSubscriptions
    Properties:
      AlarmDescription: An event has waited more than 15 minutes for a subscription that is not paused
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: SubscriptionLagSeconds
      Statistic: Maximum
      # Two sweeps.
      Period: 1200
      EvaluationPeriods: 1
      Threshold: 900
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  ParkedEvents:
    Type: AWS::Logs::MetricFilter
    Condition: HasSubscriptions
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.parked_events >= 0 }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: ParkedEvents
          MetricValue: $.parked_events
          Unit: Count

  ParkedEventsAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasSubscriptions
    Properties:
      AlarmDescription: A subscription has parked events. Correct its receiver, and then send them again or drop them
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: ParkedEvents
      Statistic: Maximum
      # Two sweeps.
      Period: 1200
      EvaluationPeriods: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

  LostEvents:
    Type: AWS::Logs::MetricFilter
    Condition: HasSubscriptions
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.lost_events > 0 }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: LostEvents
          MetricValue: $.lost_events
          Unit: Count

  LostEventsAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasSubscriptions
    Properties:
      AlarmDescription: A subscription has lost events before their delivery. See docs/operate/monitor.md#leateventslost
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: LostEvents
      Statistic: Maximum
      Period: 3600
      EvaluationPeriods: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]
      OKActions: [!Ref AlarmTopic]

Outputs:
  Endpoint:
    Description: Address of the API, for SDKs and curl
    Value: !If [HasFunctionUrl, !GetAtt ApiUrl.FunctionUrl, !If [HasHttpApi, !Sub '${HttpApi.ApiEndpoint}/', '']]
  TokenCommand:
    Description: Prints the root token as SecretString
    # SAM breaks longer values into several lines.
    Value: !Sub 'aws secretsmanager get-secret-value --secret-id ${AWS::StackName}-root-token'
  RootTokenArn:
    Description: Secret with the root token, for a stack that nests this one
    Value: !GetAtt RootToken.Id
  AlarmTopicArn:
    Description: Topic that receives the alarms, and can also take those of your application
    Value: !Ref AlarmTopic
  BucketName:
    Description: Bucket with the data; deleting the stack does not delete it
    Value: !If [CreateBucket, !Ref Bucket, !Ref ExistingBucket]
  ExpressBucketName:
    Condition: HasExpressBucket
    Description: Directory bucket with the newest records of express streams; deleting the stack does not delete it
    Value: !If [CreateExpressBucket, !Ref ExpressBucket, !Ref ExistingExpressBucket]
  BackupBucketName:
    Condition: HasBackup
    Description: Bucket with the backup; deleting the stack does not delete it
    Value: !If [LacksBackupBucket, !Ref BackupBucket, !Ref ExistingBackupBucket]
  DeliveryQueueArn:
    Condition: HasSubscriptions
    Description: Queue that ExistingBucket must notify; see infra/README.md
    Value: !GetAtt DeliveryQueue.Arn
  FunctionName:
    Description: Parameter of infra/dashboard.yaml
    Value: !Ref Api
  SweeperName:
    Description: Function that runs a sweep when you call it with `aws lambda invoke`
    Value: !Ref Sweeper
  LogGroupName:
    Description: Parameter of infra/dashboard.yaml
    Value: !Ref Logs
