# Leat as servers on AWS Fargate behind a Network Load Balancer, on the bucket of the main stack.
AWSTemplateFormatVersion: '2010-09-09'
Description: Servers of Leat

Parameters:
  Image:
    Type: String
    Description: Container image for arm64, built from the same commit as the functions
  Servers:
    Type: Number
    Default: 1
    Description: Number of servers; with two or more, clients can continue when one fails
    MinValue: 1
  BucketName:
    Type: String
    Description: Output BucketName of the main stack
    AllowedPattern: '[A-Za-z0-9._-]{3,63}'
    ConstraintDescription: must be the name of a bucket
  ExpressBucketName:
    Type: String
    Default: ''
    Description: Output ExpressBucketName of the main stack, if it has an express store
    AllowedPattern: '([A-Za-z0-9._-]{3,63})?'
    ConstraintDescription: must be empty, or the name of a bucket
  DefaultStorageClass:
    Type: String
    Default: standard
    Description: Parameter DefaultStorageClass of the main stack
    AllowedValues: [standard, express]
  SubscriptionQueues:
    Type: String
    Default: ''
    Description: Parameter SubscriptionQueues of the main stack, with the ARNs of the queues to which subscriptions may send
    AllowedPattern: '(arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_.-]+(,arn:[a-z-]+:sqs:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_.-]+)*)?'
    ConstraintDescription: must be ARNs of queues, separated by commas without spaces
  TokenSecret:
    Type: String
    Description: Secret with the root token, such as leat-root-token for the main stack leat
    AllowedPattern: '[\w/+=.@:!-]+'
    ConstraintDescription: must be the name or the ARN of a secret
  CertificateArn:
    Type: String
    Description: ARN of a certificate for your domain name, in ACM in this region
    AllowedPattern: 'arn:aws[a-zA-Z-]*:acm:[a-z0-9-]+:\d{12}:certificate/.+'
  VpcId:
    Type: AWS::EC2::VPC::Id
  SubnetIds:
    Type: List<AWS::EC2::Subnet::Id>
    Description: Public subnets in different availability zones, but not in use1-az3, where Fargate has no ARM processors
  AlarmTopicArn:
    Type: String
    Default: ''
    Description: SNS topic for alarms about the servers, such as the output AlarmTopicArn of the main stack; empty for no alarms
    AllowedPattern: '(arn:[a-z-]+:sns:[a-z0-9-]+:[0-9]{12}:[A-Za-z0-9_-]+)?'
  PermissionsBoundary:
    Type: String
    Default: ''
    Description: ARN of an IAM policy that becomes the permissions boundary of every role; empty for none
    AllowedPattern: '(arn:[a-z-]+:iam::([0-9]{12}|aws):policy/.+)?'
    ConstraintDescription: must be empty, or the ARN of an IAM policy

Conditions:
  HasAlarms: !Not [!Equals [!Ref AlarmTopicArn, '']]
  HasExpressBucket: !Not [!Equals [!Ref ExpressBucketName, '']]
  HasSubscriptionQueues: !Not [!Equals [!Ref SubscriptionQueues, '']]
  HasPermissionsBoundary: !Not [!Equals [!Ref PermissionsBoundary, '']]

Resources:
  LoadBalancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Properties:
      Type: network
      Scheme: internet-facing
      Subnets: !Ref SubnetIds
      SecurityGroups: [!Ref LoadBalancerGroup]
      LoadBalancerAttributes:
        - Key: load_balancing.cross_zone.enabled
          Value: 'true'

  Listener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Port: 443
      Protocol: TLS
      SslPolicy: ELBSecurityPolicy-TLS13-1-2-2021-06
      Certificates:
        - CertificateArn: !Ref CertificateArn
      # Append sessions need HTTP/2. The load balancer passes the decrypted bytes on, and Leat detects the version.
      AlpnPolicy: [HTTP2Preferred]
      DefaultActions:
        - Type: forward
          TargetGroupArn: !Ref Targets

  Targets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref VpcId
      TargetType: ip
      Protocol: TCP
      Port: 4437
      HealthCheckProtocol: HTTP
      HealthCheckPath: /health
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      TargetGroupAttributes:
        # After this time without new connections, an old server tells its clients to reconnect, and ends.
        - Key: deregistration_delay.timeout_seconds
          Value: '60'

  LoadBalancerGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Load balancer of Leat
      VpcId: !Ref VpcId
      SecurityGroupIngress:
        - { IpProtocol: tcp, FromPort: 443, ToPort: 443, CidrIp: 0.0.0.0/0 }

  ServerGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Servers of Leat
      VpcId: !Ref VpcId
      SecurityGroupIngress:
        - { IpProtocol: tcp, FromPort: 4437, ToPort: 4437, SourceSecurityGroupId: !Ref LoadBalancerGroup }

  # Servers forward appends to each other.
  ForwardingRule:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      GroupId: !Ref ServerGroup
      IpProtocol: tcp
      FromPort: 4437
      ToPort: 4437
      SourceSecurityGroupId: !Ref ServerGroup

  Cluster:
    Type: AWS::ECS::Cluster

  Service:
    Type: AWS::ECS::Service
    DependsOn: Listener
    Properties:
      Cluster: !Ref Cluster
      LaunchType: FARGATE
      TaskDefinition: !Ref Task
      DesiredCount: !Ref Servers
      HealthCheckGracePeriodSeconds: 60
      # An update starts the new servers, waits until they are healthy, and then ends the old ones.
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: 200
        DeploymentCircuitBreaker: { Enable: true, Rollback: true }
      LoadBalancers:
        - ContainerName: leat
          ContainerPort: 4437
          TargetGroupArn: !Ref Targets
      NetworkConfiguration:
        AwsvpcConfiguration:
          # To reach S3 and the registry of the image.
          AssignPublicIp: ENABLED
          Subnets: !Ref SubnetIds
          SecurityGroups: [!Ref ServerGroup]

  Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      RuntimePlatform: { CpuArchitecture: ARM64, OperatingSystemFamily: LINUX }
      Cpu: '512'
      Memory: '1024'
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      TaskRoleArn: !GetAtt TaskRole.Arn
      ContainerDefinitions:
        - Name: leat
          Image: !Ref Image
          # A shutdown of Leat can take 40 s, and the default is 30 s.
          StopTimeout: 45
          PortMappings:
            - ContainerPort: 4437
          Environment:
            - { Name: LEAT_STORE, Value: !Sub 's3://${BucketName}/leat' }
            - !If
              - HasExpressBucket
              - { Name: LEAT_EXPRESS_STORE, Value: !Sub 's3://${ExpressBucketName}/leat' }
              - !Ref AWS::NoValue
            - !If
              - HasSubscriptionQueues
              - { Name: LEAT_SUBSCRIPTION_QUEUES, Value: !Ref SubscriptionQueues }
              - !Ref AWS::NoValue
            - { Name: LEAT_DEFAULT_STORAGE_CLASS, Value: !Ref DefaultStorageClass }
            - { Name: LEAT_ROOT_TOKEN_SECRET, Value: !Ref TokenSecret }
            - { Name: LEAT_LOCATION, Value: !Sub 'aws:${AWS::Region}' }
            # A quarter of the task's memory. A container may not see that limit, but only the larger machine.
            - { Name: LEAT_MEMORY_MIB, Value: '256' }
            - { Name: LEAT_LOG_FORMAT, Value: json }
            - { Name: LEAT_LOG, Value: warn }
            # The main stack has a sweeper.
            - { Name: LEAT_SWEEP_INTERVAL_MS, Value: '0' }
            - { Name: AWS_REGION, Value: !Ref AWS::Region }
          LogConfiguration:
            LogDriver: awslogs
            Options:
              awslogs-group: !Ref Logs
              awslogs-region: !Ref AWS::Region
              awslogs-stream-prefix: server

  TaskRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: { Service: ecs-tasks.amazonaws.com }
            Action: sts:AssumeRole
      Policies:
        - PolicyName: leat
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
                Resource: !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/leat/*'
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
                - HasSubscriptionQueues
                - Effect: Allow
                  Action: sqs:SendMessage
                  Resource: !Split [',', !Ref SubscriptionQueues]
                - !Ref AWS::NoValue
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                # AWS appends a hyphen and six characters to the name.
                Resource: !Sub 'arn:${AWS::Partition}:secretsmanager:${AWS::Region}:${AWS::AccountId}:secret:${TokenSecret}-??????'

  # Used by AWS to load the image and to write the log.
  ExecutionRole:
    Type: AWS::IAM::Role
    Properties:
      PermissionsBoundary: !If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref AWS::NoValue]
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: { Service: ecs-tasks.amazonaws.com }
            Action: sts:AssumeRole
      ManagedPolicyArns: [!Sub 'arn:${AWS::Partition}:iam::aws:policy/service-role/AmazonECSTaskExecutionRolePolicy']

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      LogGroupName: !Sub '/leat/${AWS::StackName}'
      RetentionInDays: 30

  ServersAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    # Before the servers have started, this alarm would be raised.
    DependsOn: Service
    Properties:
      AlarmDescription: Fewer servers are healthy than the stack should have. See the events of the ECS service, and the log
      Namespace: AWS/NetworkELB
      MetricName: HealthyHostCount
      Dimensions:
        - { Name: LoadBalancer, Value: !GetAtt LoadBalancer.LoadBalancerFullName }
        - { Name: TargetGroup, Value: !GetAtt Targets.TargetGroupFullName }
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 5
      Threshold: !Ref Servers
      ComparisonOperator: LessThanThreshold
      # A target group without servers reports nothing.
      TreatMissingData: breaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  # A Network Load Balancer does not see the status of a response, so the other alarms count lines of the log.
  RequestFailures:
    Type: AWS::Logs::MetricFilter
    Condition: HasAlarms
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.cause = "internal" || $.cause = "unavailable" || $.cause = "memory" || $.cause = "token_expired" }'
      MetricTransformations:
        - MetricNamespace: !Sub 'Leat/${AWS::StackName}'
          MetricName: RequestFailures
          MetricValue: '1'
          Dimensions:
            - { Key: Cause, Value: $.cause }

  # One failure is enough, because a quiet application makes few requests. The alarm ends after an hour without one.
  InternalErrorsAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmDescription: Requests fail because of damaged data or a defect. See docs/operate/monitor.md#leatinternalerrors
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: RequestFailures
      Dimensions:
        - { Name: Cause, Value: internal }
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  # One such failure also occurs on a healthy day, so this alarm needs two failing minutes in an hour.
  UnavailableAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmDescription: Requests fail because the store refuses them, fails or throttles. See docs/operate/monitor.md#leatunavailable
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: RequestFailures
      Dimensions:
        - { Name: Cause, Value: unavailable }
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 2
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  MemoryFullAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmDescription: A server refuses requests, because its memory budget is used up. See docs/operate/monitor.md#leatmemoryfull
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: RequestFailures
      Dimensions:
        - { Name: Cause, Value: memory }
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  ExpiredTokenInUseAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmDescription: A client sends an expired access token. See docs/operate/monitor.md#leatexpiredtokeninuse
      Namespace: !Sub 'Leat/${AWS::StackName}'
      MetricName: RequestFailures
      Dimensions:
        - { Name: Cause, Value: token_expired }
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 60
      DatapointsToAlarm: 1
      Threshold: 0
      ComparisonOperator: GreaterThanThreshold
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

  LostEvents:
    Type: AWS::Logs::MetricFilter
    Condition: HasAlarms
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
    Condition: HasAlarms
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
      AlarmActions: [!Ref AlarmTopicArn]
      OKActions: [!Ref AlarmTopicArn]

Outputs:
  LoadBalancerName:
    Description: Create a CNAME record from the domain name of the certificate to this name
    Value: !GetAtt LoadBalancer.DNSName
