# Experimental: the API of Leat as a Lambda Web Function, on the bucket of the main stack. That stack still sweeps, delivers and
# makes backups. docs/operate/web-functions.md describes the deployment.
#
# SAM keeps the code in a further stack, whose bucket AWS reads at each start. `sam delete` removes both, and no data.
# It is unknown whether AWS renews the credentials of an environment. If they expire, Leat exits, and AWS starts
# another environment.
AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: Web Function of Leat (experimental)

Parameters:
  BucketName:
    Type: String
    Description: Output BucketName of the main stack
    AllowedPattern: '[A-Za-z0-9._-]{3,63}'
    ConstraintDescription: must be the name of a bucket
  RootTokenArn:
    Type: String
    Description: Output RootTokenArn of the main stack
    AllowedPattern: 'arn:[a-z-]+:secretsmanager:.+'
  AlarmTopicArn:
    Type: String
    Description: Output AlarmTopicArn of the main stack
    AllowedPattern: 'arn:[a-z-]+:sns:.+'
  # The next two have no default, so that nobody leaves out a part of the store by mistake.
  ExpressBucketName:
    Type: String
    Description: Output ExpressBucketName of the main stack; empty if it has no express store
    AllowedPattern: '([A-Za-z0-9._-]{3,63})?'
    ConstraintDescription: must be empty, or the name of a bucket
  DeliveryQueueArn:
    Type: String
    Description: Output DeliveryQueueArn of the main stack; empty if it has no subscriptions
    AllowedPattern: '(arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_-]+)?'
  SubscriptionQueues:
    Type: String
    Default: ''
    Description: Parameter SubscriptionQueues of the main stack, with the ARNs of the queues to which subscriptions may send
    AllowedPattern: '(arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_.-]+(,arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_.-]+)*)?'
    ConstraintDescription: must be ARNs of queues, separated by commas without spaces
  DefaultStorageClass:
    Type: String
    Default: standard
    Description: Parameter DefaultStorageClass of the main stack
    AllowedValues: [standard, express]
  Timeout:
    # A Number could have a fraction, with which the function would not start.
    Type: String
    Default: '60'
    Description: Time limit of a request in seconds. A live read ends shortly before, and the client continues it
    AllowedPattern: '([1-9][0-9]|[1-8][0-9]{2}|900)'
    ConstraintDescription: must be a whole number from 10 to 900
  MaxEnvironments:
    Type: String
    Default: ''
    Description: >-
      Largest number of environments, which limits the costs of a public address. Empty sets no limit. A new endpoint gives
      each environment only about two requests at a time, so a low limit rejects its first bursts
    AllowedPattern: '([2-9]|[1-9][0-9]+)?'
    ConstraintDescription: must be empty, or a number of at least 2
  LogLevel:
    Type: String
    Default: warn
    Description: Log level, or levels by module, such as info,leat::engine=debug. `info` logs every request
    AllowedPattern: '(?i:( *|[\w :-]+=)(off|error|warn|info|debug|trace|[0-5]) *(,( *|[\w :-]+=)(off|error|warn|info|debug|trace|[0-5]) *)*)'
    ConstraintDescription: must be off, error, warn, info, debug or trace, or such levels by module
  LogRetentionDays:
    Type: Number
    Default: 30
    AllowedValues: [1, 3, 5, 7, 14, 30, 60, 90, 120, 180, 365, 400, 545, 731, 1827, 3653]
  AlarmDollarsPerDay:
    Type: Number
    Default: 10
    Description: Estimated cost of the Web Function and its requests, in US dollars a day, above which an alarm is raised
    MinValue: 0
  PermissionsBoundary:
    Type: String
    Default: ''
    Description: ARN of an IAM policy that becomes the permissions boundary of every role; empty for none
    AllowedPattern: '(arn:[a-z-]+:iam::([0-9]{12}|aws):policy/.+)?'
    ConstraintDescription: must be empty, or the ARN of an IAM policy

Conditions:
  HasExpressBucket: !Not [!Equals [!Ref ExpressBucketName, '']]
  HasSubscriptions: !Not [!Equals [!Ref DeliveryQueueArn, '']]
  HasSubscriptionQueues: !And [!Condition HasSubscriptions, !Not [!Equals [!Ref SubscriptionQueues, '']]]
  HasMaxEnvironments: !Not [!Equals [!Ref MaxEnvironments, '']]
  HasPermissionsBoundary: !Not [!Equals [!Ref PermissionsBoundary, '']]

Resources:
  Api:
    Type: AWS::Serverless::WebFunction
    # Otherwise, the first request could create this group without a retention.
    DependsOn: LocalLogs
    Properties:
      # An account can use a name in only one region.
      FunctionName: !Sub '${AWS::StackName}-${AWS::Region}'
      # The code of the main stack, which `infra/package build arm64` creates. Its index.js starts Leat.
      CodeUri: ../bootstrap.zip
      Runtime: nodejs26.x
      # Leat checks tokens and handles CORS itself.
      AuthType: ApplicationManaged
      EndpointName: prod
      # The other types also run the code in regions that are far from the bucket.
      EndpointType: HomeRegion
      ExecutionRoleArn: !GetAtt ApiRole.Arn
      Timeout: !Ref Timeout
      # The largest value. Appends share a commit only within an environment.
      MaxConcurrencyPerEnvironment: 128
      ScalingConfig: !If [HasMaxEnvironments, { MaxEnvironments: !Ref MaxEnvironments }, !Ref AWS::NoValue]
      LoggingConfig:
        LogGroup: !Ref Logs
        SystemLogLevel: WARN
        # LEAT_LOG selects the messages.
        ApplicationLogLevel: TRACE
      EnvironmentVariables:
        LEAT_STORE: !Sub 's3://${BucketName}/leat'
        LEAT_EXPRESS_STORE: !If [HasExpressBucket, !Sub 's3://${ExpressBucketName}/leat', !Ref AWS::NoValue]
        LEAT_DELIVERY_QUEUE: !If
          - HasSubscriptions
          - !Sub
            - https://sqs.${AWS::Region}.${AWS::URLSuffix}/${AWS::AccountId}/${Name}
            # With the added colons, Select also finds a part if the ARN is empty.
            - Name: !Select [5, !Split [':', !Sub '${DeliveryQueueArn}:::::']]
          - !Ref AWS::NoValue
        LEAT_SUBSCRIPTION_QUEUES: !If [HasSubscriptionQueues, !Ref SubscriptionQueues, !Ref AWS::NoValue]
        LEAT_ROOT_TOKEN_SECRET: !Ref RootTokenArn
        LEAT_DEFAULT_STORAGE_CLASS: !Ref DefaultStorageClass
        LEAT_LOCATION: !Sub 'aws:${AWS::Region}'
        # AWS does not tell the program its Timeout, and cuts a longer response so that it looks complete.
        LEAT_WEB_TIMEOUT_SECS: !Sub '${Timeout}'
        LEAT_WEB_FUNCTION_NAME: !Sub '${AWS::StackName}-${AWS::Region}'
        LEAT_LOG_FORMAT: json
        LEAT_LOG: !Ref LogLevel

  # It cannot send to SubscriptionQueues, because only the main stack delivers.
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
      Policies:
        - PolicyName: leat
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
                Resource: !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/leat/*'
              # Without this permission, or with a condition on the prefix, S3 answers 403 instead of 404 for missing keys.
              - Effect: Allow
                Action: s3:ListBucket
                Resource: !Sub 'arn:${AWS::Partition}:s3:::${BucketName}'
              - !If
                - HasExpressBucket
                - Effect: Allow
                  Action: s3express:CreateSession
                  Resource: !Sub 'arn:${AWS::Partition}:s3express:${AWS::Region}:${AWS::AccountId}:bucket/${ExpressBucketName}'
                - !Ref AWS::NoValue
              - !If
                - HasSubscriptions
                - Effect: Allow
                  Action: sqs:SendMessage
                  Resource: !Ref DeliveryQueueArn
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Ref RootTokenArn
              # AWS asks for all three actions on both groups.
              - Effect: Allow
                Action: [logs:CreateLogGroup, logs:CreateLogStream, logs:PutLogEvents]
                Resource: [!GetAtt Logs.Arn, !GetAtt LocalLogs.Arn]

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub '/leat/${AWS::StackName}'
      RetentionInDays: !Ref LogRetentionDays

  # Environments write to this group, and AWS copies their lines to Logs.
  LocalLogs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub '${Logs}.local'
      RetentionInDays: 1

  # A single 5xx also occurs on a healthy day, for example if a stream is deleted during an append. So this alarm needs
  # two failing minutes in an hour. More would hide the outage of a quiet application.
  FailuresAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Requests to the Web Function fail with 5xx: the bucket or the root token cannot be used, Leat does not start or
        crashes, or a client needs a server (501)
      Namespace: AWS/Lambda/Web
      MetricName: HTTPResponseStatusClass5XX
      Dimensions:
        - { Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }
        - { Name: EndpointName, Value: prod }
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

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
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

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
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  ThrottlesAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: >-
        Requests to the Web Function are rejected because of MaxEnvironments, or a limit on the request rate or on vCPUs
      Metrics:
        - Id: throttles
          Label: Rejected requests
          # A metric without data counts as 0.
          Expression: environments + vcpus + endpoint_rate + account_rate
        - Id: environments
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web/Usage
              MetricName: EndpointActiveEnvironmentThrottles
              Dimensions:
                - { Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }
                - { Name: EndpointName, Value: prod }
                - { Name: ExecutionRegion, Value: !Ref AWS::Region }
            Period: 60
            Stat: Sum
        - Id: vcpus
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web/Usage
              MetricName: AccountActiveVCPUArm64Throttles
              Dimensions:
                - { Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }
                - { Name: EndpointName, Value: prod }
                - { Name: ExecutionRegion, Value: !Ref AWS::Region }
            Period: 60
            Stat: Sum
        - Id: endpoint_rate
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web/Usage
              MetricName: EndpointRequestThrottles
              Dimensions:
                - { Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }
                - { Name: EndpointName, Value: prod }
                - { Name: ExecutionRegion, Value: !Ref AWS::Region }
            Period: 60
            Stat: Sum
        - Id: account_rate
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web/Usage
              MetricName: AccountRequestThrottles
              Dimensions:
                - { Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }
                - { Name: EndpointName, Value: prod }
                - { Name: ExecutionRegion, Value: !Ref AWS::Region }
            Period: 60
            Stat: Sum
      EvaluationPeriods: 60
      DatapointsToAlarm: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  # Each environment logs the price of its requests to S3.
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
        If the traffic of the last hour continues, the Web Function and its requests cost more than ${AlarmDollarsPerDay} US
        dollars a day
      Metrics:
        - Id: cost
          Label: US dollars a day
          # infra/costs.py has the prices. Each environment counts with the peak memory of the largest one.
          Expression: >-
            24 * (store + requests * 0.0000003 + cpu_ms / 1000 * 0.0000276944
            + active_ms * memory_mb / 1024000 * 0.0000036667)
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
              Namespace: AWS/Lambda/Web
              MetricName: ExecutedRequests
              Dimensions:
                - { Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }
                - { Name: EndpointName, Value: prod }
            Period: 3600
            Stat: Sum
        - Id: cpu_ms
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web
              MetricName: EnvironmentCPUTime
              Dimensions: [{ Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }]
            Period: 3600
            Stat: Sum
        - Id: active_ms
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web
              MetricName: EnvironmentActiveTime
              Dimensions: [{ Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }]
            Period: 3600
            Stat: Sum
        - Id: memory_mb
          ReturnData: false
          MetricStat:
            Metric:
              Namespace: AWS/Lambda/Web
              MetricName: EnvironmentMaxMemoryUsage
              Dimensions: [{ Name: FunctionName, Value: !Sub '${AWS::StackName}-${AWS::Region}' }]
            Period: 3600
            Stat: Maximum
      EvaluationPeriods: 1
      Threshold: !Ref AlarmDollarsPerDay
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]

Outputs:
  Endpoint:
    Description: Address of the API, for SDKs and curl
    Value: !Sub 'https://${ApiEndpoint.DomainName}/'
