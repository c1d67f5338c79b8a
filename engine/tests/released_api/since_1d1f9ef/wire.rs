//! The codec of the wire protocol.

use ringlite::wire::{
    self, ClusterFormat, DumpFile, FrameHeader, MemberEntry, Password, Principal, Request,
    Response, ServerEntry, TypeCode, WireError,
};
use ringlite::{RowBatch, Value};

type Encoded = Result<(), WireError>;
type Around = Result<(Vec<u8>, Vec<u8>), WireError>;

const _: fn(&mut Vec<u8>, u32, u32, &[Value]) -> Encoded = wire::encode_execute;
const _: fn(&mut Vec<u8>, u32, u32, &[Value]) -> Encoded = wire::encode_query;
const _: fn(&mut Vec<u8>, u64, &str, &[Value]) -> Encoded = wire::encode_execute_sql;
const _: fn(&RowBatch, &mut Vec<u8>) -> Encoded = wire::encode_rows;
const _: fn(&str, u64) -> Around = wire::dump_around;
const _: fn(ClusterFormat, &[u8]) -> Result<Vec<ServerEntry>, WireError> = wire::decode_servers;
const _: fn(u8, u8, &[u8]) -> Result<Response, WireError> = Response::decode;
const _: fn(&Response, &mut Vec<u8>) -> Encoded = Response::encode;
const _: fn(u8) -> Option<TypeCode> = TypeCode::from_code;

#[test]
fn a_request_is_encoded_and_decoded() {
    let mut message = Vec::new();
    wire::encode_query_sql(&mut message, 0_u64, "SELECT ?", &[Value::Integer(1)]).unwrap();
    let (header, body) = message.split_at(wire::FRAME_HEADER_BYTES);
    let header = FrameHeader::parse(header.try_into().unwrap());
    assert_eq!(header.body_bytes(wire::BODY_BYTES_MAX).unwrap(), body.len());
    let request = Request::decode(header.kind, header.schema, body).unwrap();
    let mut again = Vec::new();
    request.encode(&mut again).unwrap();
    assert_eq!(again, message);
}

#[test]
fn constants_keep_their_values() {
    assert_eq!(wire::PROTOCOL_VERSION, 1_u64);
    assert_eq!(wire::PROTOCOL_LEGACY, 0x8610_4dd7_6043_3fe5_u64);
    assert_eq!(wire::WORD_BYTES, 8_usize);
    assert_eq!(wire::PARAMETERS_MAX, 32_766_usize);
    assert_eq!(wire::FRAME_BYTES_MAX, 0xffff_fff8_u64);
    assert_eq!(wire::VFS_NAME, "volatile");
    let number = |format| match format {
        ClusterFormat::WithoutRoles => 0,
        ClusterFormat::WithRoles => 1,
    };
    assert_eq!(number(ClusterFormat::default()), 1);
}

#[test]
fn structs_and_variants_keep_their_fields() {
    let name = || "ada".to_owned();
    let member = MemberEntry {
        id: 1_u64,
        incarnation: 2_u64,
        address: name(),
    };
    assert_eq!(member.clone(), member);
    let file = DumpFile {
        name: name(),
        bytes: vec![0_u8; 8],
    };
    assert_eq!(file.clone(), file);
    assert!(!format!("{:?}", Password(name())).contains("ada"));
    assert_ne!(Principal::Node, Principal::Stranger);
    let user = Principal::User {
        name: name(),
        id: 1_i64,
    };
    assert_ne!(Principal::Certificate { name: name() }, user);
}

/// Applications construct and match these variants, so none may gain or lose a field.
macro_rules! has_exactly_these_fields {
    ($type:ident: $($variant:ident { $($field:ident),* },)*) => {
        const _: fn(&$type) -> bool = |message| {
            matches!(message, $($type::$variant { $($field: _),* })|*)
        };
    };
}

has_exactly_these_fields! {
    Request:
    Client { id }, Open { name, flags, vfs }, Prepare { database, sql, with_tail }, Execute {
    database, statement, parameters }, Query { database, statement, parameters }, Finalize {
    database, statement }, ExecuteSql { database, sql, parameters }, QuerySql { database, sql,
    parameters }, Interrupt { database }, Connect { id, address }, Add { id, address }, Assign {
    id, role }, Remove { id }, Dump { name }, Cluster { format }, Transfer { id }, Weight { weight
    }, Digest { database, index_min }, Backup { database, local }, BeginRestore { database,
    file_bytes, replace }, RestoreChunk { bytes }, CreateDatabase { name, page_size }, DropDatabase
    { name }, StopWriter { name }, Join { id, incarnation, failure_domain, weight, shards, address,
    was_member, databases_max, format_level_max }, LeaderOf { database }, LogIn { user, password },
    ActFor { principal }, Read { level, index_min, staleness_max_ms, database, sql },
}

has_exactly_these_fields! {
    Response:
    Failure { code, message }, Server { id, address }, LegacyServer { address }, Welcome {
    heartbeat_timeout_ms }, Servers { format, servers }, Database { id }, Statement { database, id,
    parameters, tail }, Result { last_insert_rowid, changes }, Metadata { failure_domain, weight },
    Digest { applied, page_count, page_size, digest }, Status { json }, Backup { applied,
    page_size, page_count }, BackupChunk { bytes }, Joined { cluster, id, shards, members },
}
