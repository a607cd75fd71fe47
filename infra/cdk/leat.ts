// Leat as a nested stack of a CDK app. docs/operate/deploy-tools.md shows its use.

import { join } from "node:path";
import { NestedStack } from "aws-cdk-lib";
import { Asset } from "aws-cdk-lib/aws-s3-assets";
import { CfnFunction } from "aws-cdk-lib/aws-sam";
import { type ISecret, Secret } from "aws-cdk-lib/aws-secretsmanager";
import { CfnInclude } from "aws-cdk-lib/cloudformation-include";
import type { Construct } from "constructs";

export interface LeatProps {
  /**
   * Folder of Leat's package for AWS, which has `template.yaml` and `bootstrap.zip`. The path is relative to the
   * folder in which you run `cdk`.
   */
  readonly package: string;
  /**
   * Parameters of the template. The others have their defaults.
   *
   * If your account requires a permissions boundary, pass `PermissionsBoundary` here. CDK's own setting misses the
   * roles of the schedules, which SAM adds during the deployment. The parameter covers only Leat's roles.
   */
  readonly parameters?: Record<string, string>;
}

/** Deploys the template of a package, with its code as an asset. */
export class Leat extends NestedStack {
  /** Address of the API. */
  readonly endpoint: string;
  /** Secret with the root token, which permits everything. */
  readonly rootToken: ISecret;

  constructor(scope: Construct, id: string, props: LeatProps) {
    super(scope, id, { parameters: props.parameters });
    const template = new CfnInclude(this, "Template", { templateFile: join(props.package, "template.yaml") });
    // The key of an asset is its hash, so an update leaves the former code for a rollback.
    const code = new Asset(this, "Code", { path: join(props.package, "bootstrap.zip") });
    for (const resource of template.node.children) {
      if (resource instanceof CfnFunction) resource.codeUri = { bucket: code.s3BucketName, key: code.s3ObjectKey };
    }
    this.endpoint = this.output("Endpoint");
    this.rootToken = Secret.fromSecretCompleteArn(this, "RootToken", this.output("RootTokenArn"));
  }

  /**
   * An output of the template, such as `BucketName`, for use in the parent stack. The outputs for backups,
   * subscriptions and an express store exist only if a parameter enables that feature.
   */
  output(name: string): string {
    return this.nestedStackResource!.getAtt(`Outputs.${name}`).toString();
  }
}
