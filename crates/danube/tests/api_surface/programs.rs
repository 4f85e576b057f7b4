//! Runs programs that use only the API of a release. If one stops compiling, fix the API and not
//! the program.

mod release_5f07a24;
mod release_7d52b48;
mod release_829d86ec;
mod release_e5eacec0;
mod release_e7afb8c6;

use crate::harness::Node;
use crate::within;

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_7d52b48_run() {
    let node = Node::start();
    let at = node.addresses();
    within(release_7d52b48::generated_clients(&at.broker, &at.admin)).await.expect("it works");
    within(release_7d52b48::streams(&at.broker)).await.expect("it works");
    within(release_7d52b48::sdk(&at.broker)).await.expect("it works");
}

#[tokio::test(flavor = "multi_thread")]
async fn generated_servers_of_7d52b48_run() {
    within(release_7d52b48::generated_servers()).await.expect("it works");
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_5f07a24_run() {
    let node = Node::start();
    within(release_5f07a24::generated_clients(&node.addresses().broker)).await.expect("it works");
    within(release_5f07a24::sdk(&node.addresses().broker)).await.expect("it works");
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_829d86ec_run() {
    let node = Node::start();
    within(release_829d86ec::results(&node.addresses().broker)).await.expect("it works");
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_e7afb8c6_run() {
    let node = Node::start();
    within(release_e7afb8c6::steps(&node.addresses().broker)).await.expect("it works");
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_e5eacec0_run() {
    let node = Node::start();
    within(release_e5eacec0::session(&node.addresses().broker)).await.expect("it works");
}
