//! Reads rqlite's user file.

use std::path::Path;

use ringlite_os::small_file::read_text;
use ringlite_users::{ANYBODY, Permissions};
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Map, Value};

use crate::FatalError;

const FILE_MIB_MAX: u64 = 64;

/// A user in the file.
#[derive(Debug, PartialEq)]
pub(super) struct Imported {
    pub(super) name: String,
    pub(super) password: Option<String>,
    pub(super) rights: Permissions,
    /// Whether the user may load SQLite files in rqlite, but lacks the much wider permission that
    /// this requires in Ringlite.
    pub(super) loads: bool,
}

#[derive(Deserialize)]
struct Entry {
    username: String,
    password: Option<Value>,
    #[serde(default)]
    perms: Vec<String>,
}

/// Reads the users of a file. Those with all permissions come first.
pub(super) fn read(path: &Path) -> Result<Vec<Imported>, FatalError> {
    let file = path.display();
    let text = read_text(path, FILE_MIB_MAX);
    let text = text.map_err(|error| format!("cannot read {file}: {error}"))?;
    let entries = parse(&text).map_err(|error| {
        format!(
            "{file} is not an rqlite user file, which is a list like [{{\"username\": \"ada\", \
             \"password\": \"...\", \"perms\": [\"all\"]}}]: {error}"
        )
    })?;
    let mut users: Vec<Imported> = Vec::new();
    for entry in entries {
        let user = imported(entry)?;
        if users.iter().any(|other| other.name == user.name) {
            let name = user.name;
            return Err(
                format!("the file has more than one entry for {name:?}: merge them").into(),
            );
        }
        users.push(user);
    }
    users.sort_by_key(|user| user.rights != Permissions::ALL);
    Ok(users)
}

/// As in rqlite, the names of fields may be in any case.
fn parse(text: &str) -> serde_json::Result<Vec<Entry>> {
    // The parser's errors about types quote the value, which may be a password.
    let json: Value = serde_json::from_str(text)?;
    let objects: Vec<Map<String, Value>> = serde_json::from_value(json)
        .map_err(|_| serde_json::Error::custom("it is not a list of objects"))?;
    let entries = objects.into_iter().map(|object| {
        let fields = object.into_iter().filter(|(_, value)| !value.is_null());
        let fields = fields.map(|(name, value)| (name.to_lowercase(), value));
        serde_json::from_value(Value::Object(fields.collect()))
    });
    entries.collect()
}

fn imported(entry: Entry) -> Result<Imported, FatalError> {
    let user = &entry.username;
    if user.contains('\0') {
        return Err(format!("the name {user:?} contains a NUL: remove it").into());
    }
    let all_sql =
        Permissions::READ | Permissions::WRITE | Permissions::SCHEMA | Permissions::CREATE;
    let mut rights = Permissions::NONE;
    for name in &entry.perms {
        rights |= match name.to_lowercase().as_str() {
            "all" => Permissions::ALL,
            "execute" | "load" => all_sql,
            "query" => Permissions::READ,
            "backup" => Permissions::BACKUP,
            "remove" | "leader-ops" => Permissions::OPERATE,
            // Any user may do that here, or only nodes may.
            "status" | "ready" | "snapshot" | "ui" | "join" | "join-read-only"
            | "join-read-replica" => Permissions::NONE,
            _ => {
                return Err(format!(
                    "{user:?} has the permission {name:?}, which rqlite does not have"
                )
                .into());
            }
        };
    }
    let password = match entry.password {
        None => None,
        Some(Value::String(password)) => Some(password),
        Some(_) => {
            return Err(format!(
                "the password of {user:?} is not a string: put it in double quotes"
            )
            .into());
        }
    };
    let is_hash = |password: &String| password.len() == 60 && password.starts_with("$2");
    if password.as_ref().is_some_and(is_hash) {
        return Err(format!(
            "{user:?} has a password hash, which is not supported: put the password in the file, \
             or omit it and use `ringlite user password`"
        )
        .into());
    }
    let is_anybody = entry.username == "*";
    Ok(Imported {
        loads: entry
            .perms
            .iter()
            .any(|name| name.eq_ignore_ascii_case("load"))
            && !rights.has(Permissions::OPERATE),
        name: if is_anybody {
            ANYBODY.to_owned()
        } else {
            entry.username
        },
        password: password.filter(|password| !is_anybody && !password.is_empty()),
        rights,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_bytes(text: impl AsRef<[u8]>) -> Result<Vec<Imported>, FatalError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        read(file.path())
    }

    #[test]
    fn users_of_rqlite_get_the_rights_that_do_the_same() {
        let read = read_bytes(
            "\u{feff}[{\"username\": \"bob\", \"password\": \"b\",
                \"perms\": [\"query\", \"load\"]},
              {\"username\": \"*\", \"perms\": [\"status\", \"ready\"]},
              {\"username\": \"ada\", \"password\": \"a\", \"perms\": [\"all\"]}]",
        );
        let told = read.unwrap().into_iter().map(|user| {
            let rights: Vec<_> = user.rights.words().collect();
            (user.name, user.password, rights.join(","), user.loads)
        });
        let all = "read,write,schema,create,backup,operate,users";
        let user = |name: &str, password: Option<&str>, rights: &str, loads| {
            let password = password.map(str::to_owned);
            (name.to_owned(), password, rights.to_owned(), loads)
        };
        let expected = [
            user("ada", Some("a"), all, false),
            user("bob", Some("b"), "read,write,schema,create", true),
            user("anybody", None, "", false),
        ];
        assert_eq!(told.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_encoding_and_the_case_of_fields_and_permissions_do_not_matter() {
        let plain = r#"[{"username": "Ada", "password": "Ä", "perms": ["load"]}]"#;
        let other = "\u{feff}[{\"Username\": \"Ada\", \"PASSWORD\": \"Ä\", \"Perms\": [\"Load\"]}]";
        let utf16 = Vec::from_iter(other.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(read_bytes(other).unwrap(), read_bytes(plain).unwrap());
        assert_eq!(read_bytes(utf16).unwrap(), read_bytes(plain).unwrap());
    }

    #[test]
    fn another_file_is_refused_with_what_is_wrong() {
        for (text, words) in [
            ("", "not an rqlite user file"),
            ("{}", "not an rqlite user file"),
            ("[{\"password\": \"x\"}]", "username"),
            (r#"[{"username": "a\u0000b"}]"#, "NUL"),
            (
                &format!(
                    "[{{\"username\": \"ada\", \"password\": \"$2b$12${}\"}}]",
                    "x".repeat(53)
                ),
                "password hash",
            ),
            (
                "[{\"username\": \"ada\", \"perms\": [\"everything\"]}]",
                "everything",
            ),
        ] {
            let error = read_bytes(text).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn an_error_quotes_no_password() {
        for (text, words) in [
            (r#"[{"username": "ada", "password": 31415926}]"#, "quotes"),
            (r#"["31415926"]"#, "list of objects"),
            ("31415926", "list of objects"),
        ] {
            let error = read_bytes(text).unwrap_err().to_string();
            assert!(
                error.contains(words) && !error.contains("31415926"),
                "{error}"
            );
        }
    }
}
