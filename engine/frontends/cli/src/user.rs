//! `ringlite user`: users and permissions.
//!
//! Users are stored in a replicated database whose triggers keep it consistent, so each command is
//! one SQL transaction.

mod rqlite;

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use ringlite_embedded::{Database, Node, Statements as _};
use ringlite_os::small_file::read_text;
use ringlite_types::{Error, SessionOptions, Value};
use ringlite_users::{
    ANYBODY, CREATE_TABLES, HashError, Permissions, USERS_DATABASE, hash_password,
};
use ringlite_wire::{Client, ClientError};

use super::output::{Format, write_failure};
use super::results::{ResultPrinter, Style};
use super::{FatalError, Nodes, default_to_local_node, secrets, tell, tls};

/// The longest name, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// Stands for all permissions.
const ALL: &str = "all";
/// The file in the data directory that holds a pending `user reset-admin` until the node starts.
const ADMIN_RESET_FILE: &str = "regain";

const LIST: &str = "\
SELECT users.name AS user, iif(password IS NULL, 'certificate', 'password') AS known_by,
  iif(database = '', 'all', database) AS databases, group_concat(right, ', ') AS rights
FROM users LEFT JOIN grants ON user = name GROUP BY name, database ORDER BY name, database";

/// Manage users and permissions
///
/// Adding the first user turns authentication on. A user authenticates with the name in a client
/// certificate, or with a password (--user). Unauthenticated clients have the permissions of the
/// user "anybody", if it exists.
#[derive(Debug, clap::Args)]
pub(crate) struct UserArgs {
    /// The subcommand
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, clap::Subcommand)]
enum UserCommand {
    /// Add a user
    ///
    /// The first user gets all permissions.
    Add {
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        password: NewPassword,
        #[command(flatten)]
        grant: NewRights,
    },
    /// Change a user's password; prompts for it by default
    ///
    /// Connections that authenticated with the old password are denied further requests.
    Password {
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        password: NewPassword,
        /// Remove the password, so that the user can authenticate only with a certificate
        #[arg(long, conflicts_with_all = ["password", "password_from", "token"])]
        none: bool,
    },
    /// Grant permissions to a user
    Grant {
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        grant: RightsOfUser,
    },
    /// Revoke permissions immediately; without --on, in all databases
    Revoke {
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        grant: RightsOfUser,
    },
    /// Remove a user; its open connections are denied further requests
    Remove {
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        name: Name,
    },
    /// List all users and their permissions
    #[command(mut_args(default_to_local_node))]
    List {
        #[command(flatten)]
        nodes: Nodes,
        /// Print JSON even on a terminal
        #[arg(long)]
        json: bool,
    },
    /// Import users from an rqlite authentication file (its -auth option)
    ///
    /// All users are added in one transaction. Existing users are not changed.
    Import {
        #[command(flatten)]
        nodes: Nodes,
        /// The JSON file with rqlite's users
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Restore administrator access through a node's data directory
    ///
    /// Stop the node, and run this as the system user that runs the node. After the node has
    /// restarted and the cluster has a leader, USER has all permissions and the new password. The
    /// user is created if necessary.
    ResetAdmin {
        /// The node's data directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        password: NewPassword,
    },
}

#[derive(Debug, clap::Args)]
struct Name {
    /// The user name
    #[arg(id = "user_name", value_name = "USER")]
    name: String,
}

/// The source of a new password. It is never an argument, which other local users could see.
#[derive(Debug, clap::Args)]
struct NewPassword {
    /// Prompt for the password
    #[arg(long, group = "new_password")]
    password: bool,
    /// Read the password from a file
    #[arg(long, value_name = "FILE", group = "new_password")]
    password_from: Option<PathBuf>,
    /// Generate a random password and print it
    #[arg(long, group = "new_password")]
    token: bool,
}

#[derive(Debug, clap::Args)]
struct RightsOfUser {
    /// Per database: read, write, schema, create. Cluster-wide: backup, operate, users. Or: all
    ///
    /// read and write cover rows. schema changes tables, indexes, views and triggers. create
    /// creates databases. backup copies whole databases. operate changes the membership, and drops
    /// and restores databases. users manages users and permissions.
    #[arg(value_name = "PERMISSION,...", value_delimiter = ',', required = true)]
    rights: Vec<String>,
    /// Only in this database [default: all databases]
    #[arg(long, value_name = "DB")]
    on: Option<String>,
}

#[derive(Debug, clap::Args)]
struct NewRights {
    /// Permissions to grant: see `ringlite user grant --help`
    #[arg(long, value_name = "PERMISSION,...", value_delimiter = ',')]
    grant: Vec<String>,
    /// Only in this database [default: all databases]
    #[arg(long, value_name = "DB", requires = "grant")]
    on: Option<String>,
}

impl UserArgs {
    pub(crate) fn connects(&self) -> bool {
        !matches!(self.command, UserCommand::ResetAdmin { .. })
    }
}

pub(crate) fn run(args: UserArgs) -> Result<(), FatalError> {
    match args.command {
        UserCommand::Add {
            nodes,
            name: Name { name },
            password,
            grant,
        } => add(&nodes, &name, &password, grant),
        UserCommand::Import { nodes, file } => import(&nodes, &file),
        UserCommand::Password {
            nodes,
            name: Name { name },
            password,
            none,
        } => {
            let mut client = open(&nodes)?;
            require(&mut client, &name)?;
            let password = match (none, password.take()?) {
                (true, _) => Value::Null,
                (false, Some(password)) => hashed(&password)?,
                (false, None) => hashed(&secrets::ask_twice(&name)?)?,
            };
            let sql = "UPDATE users SET password = ? WHERE name = ?";
            client.execute(sql, &[password, Value::Text(name)])?;
            Ok(())
        }
        UserCommand::Grant {
            nodes,
            name: Name { name },
            grant,
        } => {
            let rights = grants(&grant.rights, grant.on.as_deref())?;
            let mut client = open(&nodes)?;
            require(&mut client, &name)?;
            Ok(add_grants(&mut client, &name, &rights)?)
        }
        UserCommand::Revoke {
            nodes,
            name: Name { name },
            grant,
        } => {
            let rights = grants(&grant.rights, grant.on.as_deref())?;
            let mut client = open(&nodes)?;
            require(&mut client, &name)?;
            revoke(&mut client, &name, grant.on.as_deref(), &rights)
        }
        UserCommand::Remove {
            nodes,
            name: Name { name },
        } => {
            let mut client = open(&nodes)?;
            require(&mut client, &name)?;
            client.execute("DELETE FROM users WHERE name = ?", &[Value::Text(name)])?;
            Ok(())
        }
        UserCommand::List { nodes, json } => list(&nodes, json),
        UserCommand::ResetAdmin {
            directory,
            name: Name { name },
            password,
        } => reset_admin(&directory, &name, &password),
    }
}

fn list(nodes: &Nodes, json: bool) -> Result<(), FatalError> {
    let users = open(nodes)?.query(LIST, &[])?;
    let format = if json {
        Format::Json
    } else {
        Format::of_stdout()
    };
    let style = Style::from(format);
    let mut printer = ResultPrinter::new(io::stdout().lock(), &style);
    printer
        .print(&users)
        .map_err(|error| write_failure(&error).into())
}

impl NewPassword {
    /// Reads, generates or prompts for the password, if the options request one.
    fn take(&self) -> Result<Option<String>, FatalError> {
        if let Some(path) = &self.password_from {
            return Ok(Some(secrets::read_new(path)?));
        }
        if self.token {
            let token = secrets::token()?;
            tell(format_args!("{token}"));
            return Ok(Some(token));
        }
        if self.password {
            Ok(Some(secrets::ask_twice("the new user")?))
        } else {
            Ok(None)
        }
    }
}

fn hashed(password: &str) -> Result<Value, HashError> {
    hash_password(password).map(Value::Text)
}

/// Parses the names of permissions into pairs of a database and a permission.
fn grants(words: &[String], database: Option<&str>) -> Result<Vec<[Value; 2]>, FatalError> {
    if database == Some("") {
        return Err("--on names no database: is a variable empty?".into());
    }
    let mut rights = Permissions::NONE;
    for word in words {
        let word = &word.trim().to_lowercase();
        rights |= match (Permissions::of_word(word), database) {
            _ if word == ALL => match database {
                Some(_) => Permissions::ALL.without(Permissions::OF_CLUSTER),
                None => Permissions::ALL,
            },
            (None, _) => {
                return Err(format!(
                    "{word:?} is not a permission: use read, write, schema, create, backup, \
                     operate, users or all"
                )
                .into());
            }
            (Some(right), Some(_)) if right.overlaps(Permissions::OF_CLUSTER) => {
                return Err(format!("{word:?} is a cluster-wide permission: omit --on").into());
            }
            (Some(right), _) => right,
        };
    }
    let database = || Value::Text(database.unwrap_or_default().to_owned());
    let rights = rights.words();
    Ok(rights
        .map(|right| [database(), Value::Text(right.into())])
        .collect())
}

/// Opens the database of the users.
fn open(nodes: &Nodes) -> Result<Client, FatalError> {
    let mut client = nodes.leader()?;
    match client.open_for(SessionOptions::default(), USERS_DATABASE, false) {
        Ok(()) => Ok(client),
        Err(error) if is_missing(&error) => {
            Err("there are no users yet: add one with `ringlite user add`".into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether there is no database of users.
fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Failure { code: 12, .. })
}

/// Revokes permissions in one database, or in all of them.
fn revoke(
    client: &mut Client,
    name: &str,
    database: Option<&str>,
    rights: &[[Value; 2]],
) -> Result<(), FatalError> {
    let words = rights.iter().map(|[_, right]| right.clone());
    let list = vec!["?"; rights.len()].join(", ");
    let of_user = format!("user = ? AND right IN ({list})");
    let mut parameters: Vec<_> = [Value::Text(name.to_owned())]
        .into_iter()
        .chain(words)
        .collect();
    let mut place = "";
    if let Some(database) = database {
        let everywhere = format!("SELECT right FROM grants WHERE {of_user} AND database = ''");
        let everywhere = client.query(&everywhere, &parameters)?;
        if let Some([Value::Text(right)]) = everywhere.rows.first().map(Vec::as_slice) {
            return Err(format!(
                "{name:?} has the permission {right:?} in all databases: revoke it without --on, \
                 and grant it again for individual databases"
            )
            .into());
        }
        place = " AND database = ?";
        parameters.push(Value::Text(database.to_owned()));
    }
    let sql = format!("DELETE FROM grants WHERE {of_user}{place}");
    match client.execute(&sql, &parameters)?.changes {
        0 => Err(format!("{name:?} has no such permission").into()),
        _ => Ok(()),
    }
}

fn exists(client: &mut Client, name: &str) -> Result<bool, ClientError> {
    let sql = "SELECT id FROM users WHERE name = ?";
    let found = client.query(sql, &[Value::Text(name.to_owned())])?;
    Ok(!found.rows.is_empty())
}

fn require(client: &mut Client, name: &str) -> Result<(), FatalError> {
    if !exists(client, name)? {
        return Err(format!("there is no user {name:?}").into());
    }
    Ok(())
}

fn add_grants(client: &mut Client, name: &str, rights: &[[Value; 2]]) -> Result<(), ClientError> {
    let sql = "INSERT OR IGNORE INTO grants (user, database, right) VALUES (?, ?, ?);";
    let mut parameters = Vec::new();
    for right in rights {
        parameters.push(Value::Text(name.to_owned()));
        parameters.extend_from_slice(right);
    }
    let script = transaction(&sql.repeat(rights.len()));
    client.execute(&script, &parameters).map(drop)
}

fn transaction(statements: &str) -> String {
    format!("BEGIN IMMEDIATE; {statements} COMMIT")
}

/// A user that is about to be added.
struct NewUser {
    name: String,
    /// The hash, or NULL.
    password: Value,
    rights: Vec<[Value; 2]>,
}

impl NewUser {
    fn new(
        name: &str,
        password: Option<&str>,
        rights: Vec<[Value; 2]>,
    ) -> Result<Self, FatalError> {
        Ok(Self {
            name: name.to_owned(),
            password: password.map(hashed).transpose()?.unwrap_or(Value::Null),
            rights,
        })
    }

    /// Whether the caller could authenticate as this user.
    fn can_log_in(&self) -> bool {
        self.password != Value::Null
            || self.name == ANYBODY
            || tls::own_name().as_ref() == Some(&self.name)
    }
}

/// Opens the database of the users, or creates it. Also returns whether there are no users yet.
fn open_or_create(nodes: &Nodes) -> Result<(Client, bool), FatalError> {
    let mut client = nodes.leader()?;
    match client.open_for(SessionOptions::default(), USERS_DATABASE, false) {
        Err(error) if is_missing(&error) => client.open(USERS_DATABASE)?,
        opened => opened?,
    }
    let tables = client.query(ringlite_users::HAS_TABLES, &[])?;
    Ok((client, tables.rows != [[Value::Integer(2)]]))
}

/// Adds users in one transaction. The caller may lose access with its commit, if these are the
/// first users.
fn insert(client: &mut Client, are_first: bool, users: &[NewUser]) -> Result<(), ClientError> {
    let mut sql = String::from(if are_first { CREATE_TABLES } else { "" });
    let mut parameters = Vec::new();
    for user in users {
        let name = Value::Text(user.name.clone());
        sql.push_str("INSERT INTO users (name, password) VALUES (?, ?);");
        parameters.extend([name.clone(), user.password.clone()]);
        for right in &user.rights {
            sql.push_str("INSERT INTO grants (user, database, right) VALUES (?, ?, ?);");
            parameters.push(name.clone());
            parameters.extend_from_slice(right);
        }
    }
    client.execute(&transaction(&sql), &parameters).map(drop)
}

fn add(
    nodes: &Nodes,
    name: &str,
    password: &NewPassword,
    grant: NewRights,
) -> Result<(), FatalError> {
    check_name(name)?;
    let (mut client, is_first) = open_or_create(nodes)?;
    let is_all = |word: &String| word.eq_ignore_ascii_case(ALL);
    if is_first && !grant.grant.iter().all(is_all) {
        return Err("the first user has all permissions: omit --grant".into());
    }
    let words = if is_first {
        vec![ALL.to_owned()]
    } else {
        grant.grant
    };
    let rights = grants(&words, grant.on.as_deref())?;
    let duplicate = || {
        format!("the user {name:?} already exists: see `ringlite user password`, grant and revoke")
    };
    if !is_first && exists(&mut client, name)? {
        return Err(duplicate().into());
    }
    let user = NewUser::new(name, password.take()?.as_deref(), rights)?;
    if is_first && !user.can_log_in() {
        return Err(format!(
            "it would be impossible to log in as {name:?}: give the first user a password \
             (--password or --token), or the name in your certificate"
        )
        .into());
    }
    match insert(&mut client, is_first, &[user]) {
        // The name is the only unique column.
        Err(ClientError::Failure { code: 2067, .. }) => Err(duplicate().into()),
        Err(error) => Err(error.into()),
        Ok(()) if is_first && name != ANYBODY => {
            // The standard output may be a file that receives the token.
            eprintln!(
                "{name:?} is the first user and has all permissions. The cluster now requires \
                 authentication"
            );
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

/// Adds the users of an rqlite file: all of them, or none.
fn import(nodes: &Nodes, file: &Path) -> Result<(), FatalError> {
    let imported = rqlite::read(file)?;
    let (mut client, are_first) = open_or_create(nodes)?;
    let (mut users, mut report) = (Vec::new(), Vec::new());
    let mut has_administrator = !are_first;
    for user in imported {
        let name = &user.name;
        check_name(name)?;
        if !are_first && exists(&mut client, name)? {
            report.push(format!("{name:?} already exists, and is unchanged"));
            continue;
        }
        let words: Vec<_> = match user.rights {
            Permissions::ALL => vec![ALL.to_owned()],
            rights => rights.words().map(str::to_owned).collect(),
        };
        let new = NewUser::new(name, user.password.as_deref(), grants(&words, None)?)?;
        has_administrator |= user.rights == Permissions::ALL && new.can_log_in();
        users.push(new);
        report.push(format!(
            "{name:?} has the permissions: {}",
            words.join(", ")
        ));
        if user.loads {
            report.push(format!(
                "{name:?} can load SQL; loading SQLite files requires the permission `operate`, \
                 which allows much more: see `ringlite user grant --help`"
            ));
        }
    }
    if !has_administrator {
        let message = "the first user has all permissions, and no user in the file has `all` and a \
                       password: first run `ringlite user add` for an administrator";
        return Err(message.into());
    }
    insert(&mut client, are_first, &users)?;
    if are_first {
        report.push("The cluster now requires authentication".to_owned());
    }
    tell(format_args!("{}", report.join("\n")));
    Ok(())
}

fn check_name(name: &str) -> Result<(), FatalError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(format!("a name must have 1 to {NAME_BYTES_MAX} bytes").into());
    }
    Ok(())
}

/// Records the new administrator in a data directory, for the node's next start.
fn reset_admin(directory: &Path, name: &str, password: &NewPassword) -> Result<(), FatalError> {
    check_name(name)?;
    if !directory.join("identity").is_file() {
        return Err(format!("{} is not a node's data directory", directory.display()).into());
    }
    if ringlite_log::stays_in_use(directory) {
        return Err(format!(
            "a node is running on {}: stop it first",
            directory.display()
        )
        .into());
    }
    let password = match password.take()? {
        Some(password) => password,
        None => secrets::ask_twice(name)?,
    };
    let path = directory.join(ADMIN_RESET_FILE);
    let word = serde_json::json!({"user": name, "password": hash_password(&password)?});
    // Root must not follow a link that the directory's owner has put there. If the name cannot be
    // removed, the creation fails.
    let _ = fs::remove_file(&path);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    let written = file.and_then(|mut file| {
        // Under sudo, the node could not read a file of root.
        if rustix::process::geteuid().is_root() {
            let owner = fs::metadata(directory.join("identity"))?;
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
        file.write_all(word.to_string().as_bytes())
    });
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    tell(format_args!(
        "start the node: {name:?} can then log in, and has all permissions"
    ));
    Ok(())
}

/// Applies a pending `ringlite user reset-admin`.
pub(super) fn apply_admin_reset(node: &Node, directory: &Path) {
    let path = directory.join(ADMIN_RESET_FILE);
    let word = match read_text(&path, 1) {
        Ok(word) => word,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => return error!("cannot reset access from {}: {error}", path.display()),
    };
    let word: serde_json::Value = serde_json::from_str(&word).unwrap_or_default();
    let (Some(name), Some(password)) = (word["user"].as_str(), word["password"].as_str()) else {
        error!(
            "{} is corrupt: run `ringlite user reset-admin` again",
            path.display()
        );
        return;
    };
    let given = loop {
        let users = node.database(USERS_DATABASE);
        match users.and_then(|users| give_all_rights(&users, name, password)) {
            Err(Error::NotLeader { .. }) => {
                info!("the access of {name:?} will be reset once there is a leader");
            }
            given => break given,
        }
    };
    match given.map(|()| fs::remove_file(&path)) {
        Ok(Ok(())) => warn!("user {name:?} has all permissions and a new password"),
        Ok(Err(error)) => error!(
            "remove {}, or each start resets the password of {name:?}: {error}",
            path.display()
        ),
        Err(error) => error!("cannot reset the access of {name:?}: {error}"),
    }
}

fn give_all_rights(users: &Database, name: &str, password: &str) -> ringlite_types::Result<()> {
    let add = "INSERT INTO users (name, password) VALUES (?, ?)
               ON CONFLICT (name) DO UPDATE SET password = excluded.password;";
    let grant = "INSERT OR IGNORE INTO grants (user, database, right) VALUES (?, '', ?);";
    users.write(|tx| {
        tx.execute_batch(CREATE_TABLES)?;
        tx.execute(add, (name, password))?;
        let mut rights = Permissions::ALL.words();
        rights.try_for_each(|right| tx.execute(grant, (name, right)).map(drop))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_replaces_a_link_instead_of_following_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["identity", "password", "other"] {
            fs::write(path(name), name).unwrap();
        }
        std::os::unix::fs::symlink(path("other"), path(ADMIN_RESET_FILE)).unwrap();
        let password = NewPassword {
            password: false,
            password_from: Some(path("password")),
            token: false,
        };
        reset_admin(directory.path(), "ada", &password).unwrap();
        assert_eq!(fs::read_to_string(path("other")).unwrap(), "other");
        let written = fs::read_to_string(path(ADMIN_RESET_FILE)).unwrap();
        assert!(written.contains("ada"), "{written}");
    }
}
