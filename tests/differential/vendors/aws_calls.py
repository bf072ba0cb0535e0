"""The calls to S3, DynamoDB and EC2."""

from tests.differential.vendors.base import Family, Selector

_PUT = "s3.put_object: s3.put_object(Bucket=$bucket, Key=$name, Body=$text)"
_COPY = "s3.copy_object: s3.copy_object(Bucket=$bucket, Key=$name, CopySource=dict($object))"
_DELETE = "s3.delete_object: s3.delete_object($object)"
_BEGIN = "s3.create_multipart_upload: upload = s3.create_multipart_upload(Bucket=$bucket, Key=$name)['UploadId']"
_UPLOAD = "Bucket=$bucket, Key=$name, UploadId=upload"
_PART = f"s3.upload_part: tag = s3.upload_part({_UPLOAD}, PartNumber=1, Body=$text)['ETag']"
_COPY_PART = (
    f"s3.upload_part_copy: tag = s3.upload_part_copy({_UPLOAD}, PartNumber=1, CopySource=dict($object))"
    "['CopyPartResult']['ETag']"
)
_COMPLETE = (
    f"s3.complete_multipart_upload: s3.complete_multipart_upload({_UPLOAD}, "
    "MultipartUpload={'Parts': [{'PartNumber': 1, 'ETag': tag}]})"
)
_READ = "s3.get_object($object)['Body'].read().decode()"


def _render_object(id, _fields):
    return f"Bucket={id[0]!r}, Key={id[1]!r}"


S3 = Family(
    "s3",
    "aws",
    setup=(
        "s3.create_bucket(Bucket='plain')",
        "s3.put_object(Bucket='plain', Key='a', Body='data-plain')",
        "s3.create_bucket(Bucket='versioned')",
        "s3.put_bucket_versioning(Bucket='versioned', VersioningConfiguration={'Status': 'Enabled'})",
        "s3.put_object(Bucket='versioned', Key='a', Body='data-versioned')",
    ),
    calls=(
        _PUT,
        _COPY,
        _DELETE,
        (_COPY, _DELETE),
        (_BEGIN, _PART, _COMPLETE),
        (_BEGIN, _COPY_PART, _COMPLETE),
        (_BEGIN, _PART),
        (_BEGIN, f"s3.abort_multipart_upload: s3.abort_multipart_upload({_UPLOAD})"),
        "s3.create_bucket: s3.create_bucket(Bucket='bucket-' + $name)",
        "s3.delete_objects: s3.delete_objects(Bucket=$bucket, Delete={'Objects': [{'Key': 'a'}, {'Key': 'b'}]})",
        (
            "s3.create_bucket: s3.create_bucket(Bucket='bucket-' + $name)",
            "s3.delete_bucket: s3.delete_bucket(Bucket='bucket-' + $name)",
        ),
    ),
    foreign=("s3.put_object_tagging($object, Tagging={'TagSet': [{'Key': 'keep', 'Value': $name}]})",),
    selectors={
        "bucket": Selector("bucket"),
        "object": Selector("object", render=_render_object, is_built_on=False),
    },
    sources=((_READ, _DELETE), (_READ, "s3.put_object: s3.put_object($object, Body='moved')")),
    sinks=(_PUT,),
)

_ITEM = "{'id': {'S': $name}, 'body': {'S': $text}}"
_CREATE_TABLE = (
    "dynamodb.create_table(TableName='table-' + $name, KeySchema=[{'AttributeName': 'id', 'KeyType': 'HASH'}], "
    "AttributeDefinitions=[{'AttributeName': 'id', 'AttributeType': 'S'}], BillingMode='PAY_PER_REQUEST')"
)
_PUT_ITEM = f"dynamodb.put_item: dynamodb.put_item(TableName=$table, Item={_ITEM})"
_DELETE_ITEM = "dynamodb.delete_item: dynamodb.delete_item($item)"


def _update(expression, value=None):
    values = f", ExpressionAttributeValues={{':v': {value}}}" if value else ""
    return f"dynamodb.update_item: dynamodb.update_item($item, UpdateExpression={expression!r}{values})"


DYNAMODB = Family(
    "dynamodb",
    "aws",
    setup=(
        _CREATE_TABLE.replace("'table-' + $name", "'stock'"),
        "dynamodb.put_item(TableName='stock', "
        "Item={'id': {'S': 'a'}, 'body': {'S': 'data-item'}, 'total': {'N': '7'}})",
    ),
    calls=(
        _PUT_ITEM,
        _DELETE_ITEM,
        _update("SET body = :v", "{'S': $text}"),
        _update("SET note = :v", "{'S': $text}"),
        _update("REMOVE body"),
        _update("ADD members :v", "{'SS': [$name]}"),
        "dynamodb.update_item: dynamodb.update_item($item, UpdateExpression='ADD #n :v', "
        "ExpressionAttributeNames={'#n': 'total'}, ExpressionAttributeValues={':v': {'N': '$amount'}})",
        "dynamodb.batch_write_item: dynamodb.batch_write_item(RequestItems={$table: "
        f"[{{'PutRequest': {{'Item': {_ITEM}}}}}, {{'DeleteRequest': {{'Key': {{'id': {{'S': $other_name}}}}}}}}]}})",
        "dynamodb.transact_write_items: dynamodb.transact_write_items(TransactItems=["
        f"{{'Put': {{'TableName': $table, 'Item': {_ITEM}}}}}, "
        "{'Delete': {'TableName': $table, 'Key': {'id': {'S': $other_name}}}}]$request_token)",
        f"dynamodb.create_table: {_CREATE_TABLE}",
        "dynamodb.delete_table: dynamodb.delete_table(TableName=$table)",
    ),
    selectors={
        "table": Selector("table"),
        "item": Selector("item", render=lambda id, _: f"TableName={id[0]!r}, Key={{'id': {{'S': {id[1]!r}}}}}"),
    },
    sources=(
        ("dynamodb.get_item($item)['Item']['body']['S']", _DELETE_ITEM),
        ("dynamodb.get_item($item)['Item']['body']['S']", _update("REMOVE body")),
    ),
    sinks=(_PUT_ITEM, _update("SET note = :v", "{'S': $text}")),
)

_LAUNCH = "ec2.run_instances(ImageId='ami-12345678', MinCount=1, MaxCount=1"
_RULE = (
    "GroupId=$group, IpPermissions=[{'IpProtocol': 'tcp', 'FromPort': $amount, 'ToPort': $amount, "
    "'IpRanges': [{'CidrIp': '10.0.0.0/8'}]}]"
)

EC2 = Family(
    "ec2",
    "aws",
    setup=(
        f"{_LAUNCH})",
        "ec2.create_tags(Resources=[$instance], Tags=[{'Key': 'a', 'Value': 'first'}])",
        "ec2.create_security_group(GroupName='web', Description='web')",
    ),
    calls=(
        f"ec2.run_instances: {_LAUNCH}$client_token)",
        "ec2.start_instances: ec2.start_instances(InstanceIds=[$instance])",
        "ec2.stop_instances: ec2.stop_instances(InstanceIds=[$instance])",
        "ec2.terminate_instances: ec2.terminate_instances(InstanceIds=[$instance])",
        "ec2.create_volume: ec2.create_volume(AvailabilityZone='us-east-1a', Size=$amount$client_token)",
        "ec2.create_security_group: ec2.create_security_group(GroupName=$name, Description='made')",
        f"ec2.authorize_security_group_ingress: ec2.authorize_security_group_ingress({_RULE})",
        f"ec2.authorize_security_group_egress: ec2.authorize_security_group_egress({_RULE})",
        "ec2.allocate_address: ec2.allocate_address(Domain='vpc')",
        "ec2.create_tags: ec2.create_tags(Resources=[$instance], Tags=[{'Key': $name, 'Value': $other_name}])",
        "ec2.delete_tags: ec2.delete_tags(Resources=[$instance], Tags=[{'Key': 'a'}])",
    ),
    foreign=(
        "ec2.attach_volume(VolumeId=$volume, InstanceId=$instance, Device='/dev/sdf')",
        "ec2.associate_address(AllocationId=$address, InstanceId=$instance)",
    ),
    selectors={kind: Selector(kind) for kind in ("instance", "group", "volume", "address")},
)
