# Leat as a module of Terraform or OpenTofu. It uploads the code of a package, and deploys its template as a stack of
# CloudFormation. So a plan shows that the stack changes, but not which of its resources do.
# docs/operate/deploy-tools.md shows its use.

terraform {
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = ">= 6.0"
    }
  }
}

variable "package" {
  description = "Folder of Leat's package for AWS, which has template.yaml and bootstrap.zip"
  type        = string
}

variable "name" {
  description = "Name of the stack. Another name replaces the stack, and the new one has an empty bucket"
  type        = string
  default     = "leat"
}

variable "parameters" {
  description = "Parameters of the template. The others have their defaults, including any that you remove"
  type        = map(string)
  default     = {}
}

resource "aws_s3_bucket" "code" {
  bucket_prefix = "leat-code-"
  force_destroy = true
}

resource "aws_s3_bucket_public_access_block" "code" {
  bucket                  = aws_s3_bucket.code.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

# CloudFormation needs the former code to roll back a failed update. Terraform would delete an object whose key changes,
# so the key stays the same, and each upload adds a version.
resource "aws_s3_bucket_versioning" "code" {
  bucket = aws_s3_bucket.code.id
  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_object" "code" {
  # This reference makes the first upload wait until versioning is enabled.
  bucket      = aws_s3_bucket_versioning.code.bucket
  key         = "bootstrap.zip"
  source      = "${var.package}/bootstrap.zip"
  source_hash = filesha256("${var.package}/bootstrap.zip")
}

locals {
  code_uri = jsonencode({
    Bucket  = aws_s3_object.code.bucket
    Key     = aws_s3_object.code.key
    Version = aws_s3_object.code.version_id
  })
}

resource "aws_cloudformation_stack" "leat" {
  name          = var.name
  template_body = replace(file("${var.package}/template.yaml"), "CodeUri: bootstrap.zip", "CodeUri: ${local.code_uri}")
  parameters    = var.parameters
  capabilities  = ["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"]
}

output "endpoint" {
  description = "Address of the API"
  value       = aws_cloudformation_stack.leat.outputs["Endpoint"]
}

output "root_token_arn" {
  description = "Secret with the root token, which permits everything"
  value       = aws_cloudformation_stack.leat.outputs["RootTokenArn"]
}

output "outputs" {
  description = "All outputs of the template, such as BucketName. Those of a disabled feature are missing"
  value       = aws_cloudformation_stack.leat.outputs
}
