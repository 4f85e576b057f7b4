//! Tests that the SQS queues of an earlier release are preserved: attributes, tags, the redrive
//! policy, message attributes, receive counts, delays and the order of a FIFO group.

use crate::archive::{Archive, assert_contains, post};
use crate::harness::Node;
use serde_json::{Value, json};

#[track_caller]
fn call(node: &Node, action: &str, queue: &str, mut parameters: Value) -> Value {
    parameters["QueueUrl"] = format!("{}/000000000000/{queue}", node.addresses().http).into();
    post(node, "/", &format!("X-Amz-Target: AmazonSQS.{action}\r\n"), &parameters)
}

/// Receives and deletes the next message of a queue.
#[track_caller]
fn take(node: &Node, queue: &str) -> Value {
    let all = ["All"];
    let receive =
        json!({"WaitTimeSeconds": 20, "AttributeNames": all, "MessageAttributeNames": all});
    let message = call(node, "ReceiveMessage", queue, receive)["Messages"][0].take();
    call(node, "DeleteMessage", queue, json!({"ReceiptHandle": message["ReceiptHandle"]}));
    message
}

#[test]
fn the_data_of_829d86ec_opens() {
    opens("829d86ec");
}

#[test]
fn the_data_of_e7afb8c6_opens() {
    opens("e7afb8c6");
}

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "sqs");
    let node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    for queue in ["orders", "steps.fifo"] {
        let mut recorded = archive.read_json(&format!("{queue}.json"));
        // The counts depend on how far the subscription has read.
        let attributes = recorded["Attributes"].as_object_mut().expect("a map");
        attributes.retain(|name, _| !name.starts_with("Approximate"));
        let found = call(&node, "GetQueueAttributes", queue, json!({"AttributeNames": ["All"]}));
        assert_contains(&found, &recorded, queue);
    }
    assert_eq!(call(&node, "ListQueueTags", "orders", json!({}))["Tags"], json!({"team": "shop"}));

    let message = take(&node, "orders");
    assert_eq!(message["MessageId"], archive.read_json("sent.json")["MessageId"]);
    assert_eq!(message["Body"], "received once");
    assert_eq!(message["Attributes"]["ApproximateReceiveCount"], "2");
    let attributes = json!({
        "colour": {"DataType": "String", "StringValue": "red"},
        "count": {"DataType": "Number.int", "StringValue": "3"},
        "seal": {"DataType": "Binary", "BinaryValue": "/wA="},
    });
    assert_eq!(message["MessageAttributes"], attributes);
    call(&node, "SendMessage", "orders", json!({"MessageBody": "new"}));
    assert_eq!(take(&node, "orders")["Body"], "new", "the others are deleted, dead or delayed");
    let delayed = json!({"AttributeNames": ["ApproximateNumberOfMessagesDelayed"]});
    let delayed = call(&node, "GetQueueAttributes", "orders", delayed);
    assert_eq!(delayed["Attributes"]["ApproximateNumberOfMessagesDelayed"], "1");
    assert_eq!(take(&node, "failed")["Body"], "dead");

    let last = json!({"MessageBody": "step 3", "MessageGroupId": "g"});
    call(&node, "SendMessage", "steps.fifo", last);
    for number in 0..4 {
        assert_eq!(take(&node, "steps.fifo")["Body"], format!("step {number}"));
    }
}
