# Bucket policy that rejects unconditional writes to the documents of Leat, and requests without TLS.
AWSTemplateFormatVersion: '2010-09-09'
Description: Bucket policy of Leat

Parameters:
  BucketName:
    Type: String
    Description: Output BucketName of the main stack
  Prefix:
    Type: String
    Default: leat
    Description: Key prefix of the store, which is leat for the main stack
    AllowedPattern: '[A-Za-z0-9][A-Za-z0-9_-]{0,63}'

Resources:
  Policy:
    Type: AWS::S3::BucketPolicy
    Properties:
      Bucket: !Ref BucketName
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          # Denies a PUT that has neither If-Match nor If-None-Match. `Null: true` is met if the request lacks the
          # header, and both keys must be met. Two separate statements would require both headers, which S3 rejects.
          #
          # The keys are those of the documents that docs/design/objects.md lists. Multipart uploads and copies of these keys
          # are denied too, because their requests have no such header. Leat does not use them.
          - Sid: ConditionalWritesOnly
            Effect: Deny
            Principal: '*'
            Action: s3:PutObject
            Resource:
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/manifest/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/basins/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/buckets/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/journal/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/feeds/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/subscriptions/documents/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/tokens/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/meta/erasures/*'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/meta/signing'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/${Prefix}/meta/store'
            Condition:
              'Null':
                s3:if-match: 'true'
                s3:if-none-match: 'true'
          - Sid: TlsOnly
            Effect: Deny
            Principal: '*'
            Action: s3:*
            Resource:
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}'
              - !Sub 'arn:${AWS::Partition}:s3:::${BucketName}/*'
            Condition:
              Bool:
                aws:SecureTransport: 'false'
