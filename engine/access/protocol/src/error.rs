//! Protocol errors, and the FAILURE responses that report them.

/// The codes that a server itself reports in a FAILURE.
///
/// SQLite's extended result codes are passed through unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
#[non_exhaustive]
pub enum FailureCode {
    /// SQLITE_ERROR: generic.
    Error = 1,
    /// SQLITE_BUSY.
    Busy = 5,
    /// SQLITE_IOERR, the catch-all of the protocol.
    IoError = 10,
    /// SQLITE_NOTFOUND: no such statement, or no database opened on this connection.
    NotFound = 12,
    /// SQLITE_PROTOCOL: an unknown DESCRIBE format.
    Format = 15,
    /// SQLITE_TOOBIG: a message or value is too large.
    TooBig = 18,
    /// SQLITE_AUTH.
    Auth = 23,
    /// The message violates the protocol.
    Protocol = 1001,
    /// DUMP of a database that does not exist.
    NoDatabase = 1002,
    /// The message is correctly framed, but has an unknown type, schema or format.
    Parse = 1005,
    /// This node is not the leader. Nothing was executed; retry at the leader.
    NotLeader = 10_250,
    /// The request may or may not have been committed.
    OutcomeUnknown = 10_500,
    /// dqlite's code for a loss of leadership during a write.
    LeadershipLost = 10_506,
}

/// An invalid message.
///
/// The client receives the error's text, which starts with dqlite's wording where dqlite has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The body ends inside a field.
    #[error(
        "malformed message: {field} needs {needed} bytes where the body has {left} left; \
         the connection is closed, check the client's encoding"
    )]
    Truncated {
        /// The field.
        field: &'static str,
        /// The field's declared length in bytes.
        needed: u64,
        /// The bytes that remain in the body.
        left: u64,
    },
    /// A string lacks its terminating NUL.
    #[error(
        "malformed message: {field} has no terminating NUL; the connection is closed, check the \
         client's encoding"
    )]
    Unterminated {
        /// The field.
        field: &'static str,
    },
    /// A row has an invalid type code or header.
    #[error("malformed message: column {column} has the unknown value type {code}")]
    UnknownColumnType {
        /// The column, from 0.
        column: usize,
        /// The type code.
        code: u8,
    },
    /// A message exceeds the size limit.
    #[error(
        "message too large: {bytes} bytes, but the limit is {bytes_max}; send the data in several \
         statements"
    )]
    TooLarge {
        /// The body's size in bytes.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// A string is not valid UTF-8.
    #[error("{field} is not valid UTF-8 at byte {valid_up_to}; pass such bytes as a BLOB")]
    NotUtf8 {
        /// The field.
        field: &'static str,
        /// The length of the valid prefix.
        valid_up_to: usize,
    },
    /// Bytes follow the last parameter. This happens when a client sends a TEXT value that contains
    /// a NUL, which misaligns all later parameters.
    #[error("a TEXT value contains a NUL, which would truncate it; pass such bytes as a BLOB")]
    NulInText,
    /// SQL or a name contains a NUL, which would truncate it.
    #[error("{field} contains a NUL character; pass such a value as a parameter")]
    NulInString {
        /// The field.
        field: &'static str,
    },
    /// A TEXT parameter contains a NUL, and the server would truncate it.
    #[error(
        "a TEXT parameter contains a NUL character, which this server cannot receive; pass a \
         BLOB and use CAST(? AS TEXT)"
    )]
    NulUnsupported,
    /// An unknown request type.
    #[error("unrecognized request type {kind}")]
    UnknownRequest {
        /// The type in the frame header.
        kind: u8,
    },
    /// An unknown response type.
    #[error("unrecognized response type {kind}; the server may be of a newer version")]
    UnknownResponse {
        /// The type in the frame header.
        kind: u8,
    },
    /// An unknown schema for this request type.
    #[error("unrecognized schema version {schema} of request type {kind}")]
    UnknownSchema {
        /// The request's type.
        kind: u8,
        /// The schema in the frame header.
        schema: u8,
        /// Whether the request type has several schemas, in which case dqlite reports another
        /// error.
        several: bool,
    },
    /// A parameter's type code is unknown, or valid only in results.
    #[error(
        "bind parameters: parameter {index} has the value type {code}, \
         which is not accepted for a parameter"
    )]
    RefusedParameterType {
        /// The parameter, from 1 as in SQL.
        index: usize,
        /// The type code.
        code: u8,
    },
    /// More parameters than a message can carry.
    #[error("{count} parameters, but a statement may have at most {count_max}")]
    TooManyParameters {
        /// The number of parameters.
        count: usize,
        /// The limit.
        count_max: usize,
    },
    /// CLUSTER requests an unknown format.
    #[error("unrecognized cluster format {format}; 0 and 1 are known")]
    UnknownClusterFormat {
        /// The format.
        format: u64,
    },
    /// DESCRIBE requests an unknown format.
    #[error("unrecognized format {format} of DESCRIBE; 0 is known")]
    UnknownDescribeFormat {
        /// The format.
        format: u64,
    },
    /// An unknown role.
    #[error("unrecognized role {role}; 0 is a voter, 1 a standby, 2 a spare")]
    UnknownRole {
        /// The role on the wire.
        role: u64,
    },
    /// A file in a dump is not a whole number of words, which the format cannot represent.
    #[error("cannot dump {name}: its size of {bytes} bytes is not a multiple of 8")]
    UnalignedFile {
        /// The file's name.
        name: String,
        /// Its length.
        bytes: usize,
    },
}

impl WireError {
    /// The code of the FAILURE response for this error.
    pub fn failure_code(&self) -> u64 {
        let code = match self {
            Self::Truncated { .. }
            | Self::Unterminated { .. }
            | Self::UnknownColumnType { .. }
            | Self::TooLarge { .. } => FailureCode::Protocol,
            Self::UnknownRequest { .. }
            | Self::UnknownResponse { .. }
            | Self::UnknownSchema { several: false, .. }
            | Self::UnknownClusterFormat { .. }
            | Self::UnknownRole { .. } => FailureCode::Parse,
            Self::UnknownDescribeFormat { .. } => FailureCode::Format,
            Self::NotUtf8 { .. }
            | Self::NulInText
            | Self::NulInString { .. }
            | Self::NulUnsupported
            | Self::UnknownSchema { several: true, .. }
            | Self::RefusedParameterType { .. } => FailureCode::Error,
            Self::TooManyParameters { .. } | Self::UnalignedFile { .. } => FailureCode::TooBig,
        };
        code as u64
    }

    /// The message of the FAILURE response for this error.
    pub fn failure_message(&self) -> String {
        self.to_string()
    }

    /// Whether the connection must be closed after the FAILURE.
    ///
    /// It must be closed if the two sides disagree about the layout, because later bytes cannot be
    /// interpreted. A well-formed request that is rejected leaves it open.
    pub fn closes_connection(&self) -> bool {
        self.failure_code() == FailureCode::Protocol as u64
    }
}
