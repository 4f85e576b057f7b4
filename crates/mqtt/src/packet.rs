//! The packets that the listener receives and sends, independent of their encoding.

use bytes::Bytes;
use danube_core::Fault;

/// Maximum number of publishes of one connection that may await their acknowledgement. MQTT 5
/// clients get this limit in CONNACK as the Receive Maximum.
pub(crate) const UNANSWERED_MAX: u16 = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Version {
    V3 = 4,
    V5 = 5,
}

/// The MQTT 5 reason codes that the listener uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Success = 0x00,
    NoMatchingSubscribers = 0x10,
    NoSubscriptionExisted = 0x11,
    Unspecified = 0x80,
    Malformed = 0x81,
    ProtocolError = 0x82,
    ImplementationSpecific = 0x83,
    UnsupportedVersion = 0x84,
    InvalidClientId = 0x85,
    BadPassword = 0x86,
    NotAuthorized = 0x87,
    Unavailable = 0x88,
    ShuttingDown = 0x8B,
    BadAuthenticationMethod = 0x8C,
    KeepAliveTimeout = 0x8D,
    TakenOver = 0x8E,
    PacketIdNotFound = 0x92,
    InvalidTopicAlias = 0x94,
    TooLarge = 0x95,
    QuotaExceeded = 0x97,
    InvalidPayload = 0x99,
}

/// Why a CONNECT is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) reason: Reason,
    /// The Reason String for an MQTT 5 client.
    pub(crate) explanation: Option<String>,
}

impl Refusal {
    /// Returns the refusal for `fault`, which names the limit that was reached.
    pub(crate) fn exhausted(fault: Fault) -> Refusal {
        Refusal { reason: Reason::QuotaExceeded, explanation: Some(fault.message) }
    }

    /// Leaves out an explanation that would make the CONNACK longer than the client accepts.
    pub(crate) fn fitted_to(self, packet_len_max: u32) -> Refusal {
        /// An upper bound on the length of a refusing CONNACK without its text.
        const FRAMING: usize = 12;
        let len_max = (packet_len_max as usize).min(u16::MAX.into());
        let explanation = self.explanation.filter(|text| FRAMING + text.len() <= len_max);
        Refusal { reason: self.reason, explanation }
    }
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Refusal {
        Refusal { reason, explanation: None }
    }
}

/// A decoded CONNECT packet, which is the first packet of an MQTT connection.
pub(crate) struct Connect {
    pub(crate) version: Version,
    /// The client id, or empty if the listener must assign one.
    pub(crate) client_id: String,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) clean_start: bool,
    /// The keep-alive interval in seconds. 0 disables the timeout.
    pub(crate) keep_alive_s: u16,
    /// How long the session outlives the connection, in seconds.
    pub(crate) expiry_s: u32,
    /// The length of the longest packet that the client accepts.
    pub(crate) packet_len_max: u32,
    pub(crate) will: Option<Box<Will>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Will {
    pub(crate) publish: Publish,
    pub(crate) delay_s: u32,
}

/// An MQTT application message, from a PUBLISH packet or a client's will.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Publish {
    pub(crate) topic: String,
    pub(crate) payload: Bytes,
    pub(crate) retain: bool,
    pub(crate) is_will: bool,
    pub(crate) properties: Option<Box<MessageProperties>>,
    /// Why the message cannot go to its mapped topic. It then lacks the parts that were not read.
    pub(crate) defect: Option<Defect>,
}

/// The limit of the listener, or the rule of MQTT, that a PUBLISH packet breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// The packet, of this length, is above the listener's limit.
    PacketLen(u32),
    /// The packet, of this length, fits no topic, so its payload was discarded.
    Truncated(u32),
    UserProperties,
    /// The topic name or a property is invalid.
    Malformed,
    TopicAlias,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MessageProperties {
    pub(crate) content_type: Option<String>,
    pub(crate) response_topic: Option<String>,
    pub(crate) correlation_data: Option<Vec<u8>>,
    pub(crate) user: Vec<(String, String)>,
}

impl Publish {
    /// Estimates the memory that the message takes while it is being stored, in bytes.
    pub(crate) fn memory(&self) -> usize {
        const PER_MESSAGE: usize = 512;
        const PER_PROPERTY: usize = 128;
        let properties = self.properties.as_deref().map_or(0, |properties| {
            let MessageProperties { content_type, response_topic, correlation_data, user } =
                properties;
            let texts = content_type.iter().chain(response_topic).map(String::len);
            let user = user.iter().map(|(name, value)| name.len() + value.len());
            let lengths = texts.chain(correlation_data.iter().map(Vec::len)).chain(user);
            lengths.map(|len| len + PER_PROPERTY).sum::<usize>()
        });
        // The topic is stored twice: as the routing key and as an attribute.
        PER_MESSAGE + 2 * self.topic.len() + self.payload.len() + properties
    }
}

/// The quality of service of a publish, with its packet id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Qos {
    Zero,
    One(u16),
    Two(u16),
}

/// A packet from a connected client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Request {
    Publish(Qos, Publish),
    PubRel(u16),
    /// `qos` has the requested QoS of each topic filter, or `None` for an invalid one.
    Subscribe {
        id: u16,
        qos: Vec<Option<u8>>,
    },
    Unsubscribe {
        id: u16,
        filters: usize,
    },
    Ping,
    Disconnect {
        keeps_will: bool,
        expiry_s: Option<u32>,
    },
}

/// What CONNACK announces to an MQTT 5 client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Capabilities {
    pub(crate) packet_len_max: u32,
    pub(crate) grants_subscriptions: bool,
}

/// A packet to a client. For MQTT 3.1.1, the encoder omits what that version cannot express.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Accept {
        session_present: bool,
        assigned_id: Option<String>,
        capabilities: Capabilities,
    },
    Refuse(Refusal),
    PubAck(u16, Reason),
    PubRec(u16, Reason),
    PubComp(u16, Reason),
    /// `codes` has the granted QoS, or a reason code, for each topic filter.
    SubAck {
        id: u16,
        codes: Vec<u8>,
    },
    UnsubAck {
        id: u16,
        filters: usize,
    },
    Pong,
    Disconnect(Reason),
}
