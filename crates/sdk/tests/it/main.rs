//! Tests the client against mock brokers that each test scripts step by step: slow, silent,
//! refusing, crashing, or moving topics.

mod consume;
mod open;
mod patterns;
mod publish;
mod resend;
mod secured;
mod server;
mod settle;
mod starts;

use test_limit as _;
