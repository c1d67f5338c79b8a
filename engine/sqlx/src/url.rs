//! Parses `ringlite://` URLs, in the forms that the Python package accepts, and the URLs of the
//! SQLite driver.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use percent_encoding::percent_decode_str;
use ringlite_session::Target;

const PORT_DEFAULT: u16 = 9001;
/// As in the SQLite driver.
const GENERATED: &str = "file:sqlx-in-memory-";
const FORMS: &str = "ringlite://HOST,HOST/DATABASE or ringlite:///DATABASE?directory=DIRECTORY";

/// The meaning of a URL.
pub(crate) enum Parsed {
    Stored(Location, Mode),
    Temporary(Temporary),
}

/// Who shares an in-memory database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Temporary {
    /// The connections of one set of options, which keeps it.
    Private,
    /// Also the clones of those options, and any options with this generated name.
    Generated(String),
    /// All connections with this name. As in SQLite, it is deleted with the last one.
    Named(String),
}

impl Temporary {
    fn generate() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self::Generated(format!("{GENERATED}{}", NEXT.fetch_add(1, Relaxed)))
    }

    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Private => None,
            Self::Generated(name) | Self::Named(name) => Some(name),
        }
    }
}

/// The parameter `mode` of the SQLite driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    ReadOnly,
    Existing,
    Create,
    Memory,
}

/// The message never repeats the URL, which may have a password.
///
/// A `ringlite://` URL may take the place of the path in a URL of SQLite, because programs build
/// those from a path, or choose their driver by the scheme.
pub(crate) fn parse(url: &str) -> Result<Parsed, String> {
    let url = url.trim();
    let inner = ["sqlite://", "sqlite:"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme));
    let rest = inner.unwrap_or(url);
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    // Such a program may also append a query of its own.
    let query = query
        .replace("?mode=", "&mode=")
        .replace("?cache=", "&cache=");
    let (mut mode, mut is_shared, mut others) = (Mode::Create, None, Vec::new());
    for parameter in query.split('&').filter(|it| !it.is_empty()) {
        match parameter {
            "mode=ro" | "immutable=1" | "immutable=true" => mode = Mode::ReadOnly,
            "mode=rw" => mode = Mode::Existing,
            "mode=memory" => mode = Mode::Memory,
            "cache=shared" | "cache=private" => is_shared = Some(parameter == "cache=shared"),
            "mode=rwc" | "immutable=0" | "immutable=false" => {}
            _ => others.push(parameter),
        }
    }
    // `AnyPool` and others normalise the URL. They take `ringlite:` for a host with an empty port,
    // and drop the colon.
    let normalised = (path.strip_prefix("ringlite//")).filter(|_| url.starts_with("sqlite://"));
    if let Some(rest) = path.strip_prefix("ringlite://").or(normalised) {
        if mode == Mode::Memory {
            return Err("a cluster has no in-memory databases: use sqlite::memory:".to_owned());
        }
        return Ok(Parsed::Stored(
            Location::new(rest, &others.join("&"))?,
            mode,
        ));
    }
    if others.contains(&"vfs=memdb") {
        return Err("Ringlite has no VFS memdb: use mode=memory".to_owned());
    }
    if path.starts_with(GENERATED) {
        return Ok(Parsed::Temporary(Temporary::Generated(path.to_owned())));
    }
    let is_anonymous = path == ":memory:" || path.is_empty() && mode == Mode::Memory;
    if !is_anonymous && path != "file::memory:" && mode != Mode::Memory {
        return Err(format!(
            "expected a URL of the form {FORMS}. Ringlite does not open SQLite files: import one \
             with `ringlite restore ADDRESS DATABASE FILE`"
        ));
    }
    if !others.is_empty() || mode == Mode::ReadOnly {
        return Err("an in-memory database takes only mode=memory and cache".to_owned());
    }
    // SQLite shares a database by its name only if that is a URI.
    let is_shared = path.starts_with("file:") && is_shared.unwrap_or(mode == Mode::Memory);
    Ok(Parsed::Temporary(if is_shared {
        Temporary::Named(path.to_owned())
    } else {
        Temporary::generate()
    }))
}

/// The database that a `ringlite://` URL names.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Embedded {
        directory: PathBuf,
        /// Those of the node, by their names in the configuration.
        settings: Vec<(String, String)>,
        database: String,
    },
    Remote(Target),
}

impl Location {
    /// `rest` is the part between the scheme and the query.
    fn new(rest: &str, query: &str) -> Result<Self, String> {
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        if database.contains('@') {
            return Err("write a / in the password as %2F, and an @ in a name as %40".to_owned());
        }
        let (mut hosts, mut directory, mut options) = (decode(hosts)?, None, Vec::new());
        if !login.is_empty() {
            let parts = ["user", "password"].into_iter().zip(login.splitn(2, ':'));
            for (name, value) in parts {
                options.push((name.to_owned(), decode(value)?));
            }
        }
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "directory" => directory = Some(PathBuf::from(&*value)),
                "host" => hosts.extend([",", &value]),
                _ => options.push((name.replace('_', "-"), value.into_owned())),
            }
        }
        let hosts = hosts.split(',').map(str::trim).filter(|it| !it.is_empty());
        let addresses: Vec<_> = hosts.map(with_port).collect::<Result<_, _>>()?;
        let name = Some(decode(database)?).filter(|name| !name.is_empty());
        match (directory, addresses.is_empty()) {
            (Some(_), true) if !login.is_empty() => Err("an embedded node needs no login".into()),
            (Some(directory), true) if !directory.as_os_str().is_empty() => Ok(Self::Embedded {
                directory,
                settings: options,
                database: name.unwrap_or_else(|| "main".to_owned()),
            }),
            (None, false) => {
                let database = name.unwrap_or_else(|| "main.db".to_owned());
                Target::new(addresses, database, options).map(Self::Remote)
            }
            _ => Err(format!(
                "the URL needs either hosts or a directory: {FORMS}"
            )),
        }
    }

    pub(crate) fn database(&self) -> &str {
        match self {
            Self::Embedded { database, .. } | Self::Remote(Target { database, .. }) => database,
        }
    }

    #[cfg(feature = "migrate")]
    pub(crate) fn set_database(&mut self, name: &str) {
        let (Self::Embedded { database, .. } | Self::Remote(Target { database, .. })) = self;
        name.clone_into(database);
    }

    /// The query of a URL for it, without a login and the node's settings.
    pub(crate) fn query(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        match self {
            Self::Embedded { directory, .. } => {
                query.append_pair("directory", &directory.to_string_lossy())
            }
            Self::Remote(target) => query.append_pair("host", &target.addresses.join(",")),
        };
        query.finish()
    }
}

fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded
        .map_err(|_| "the URL does not decode to UTF-8")?
        .into_owned())
}

fn with_port(host: &str) -> Result<String, String> {
    let after_brackets = host.rsplit(']').next().unwrap_or(host);
    let address = if after_brackets.contains(':') {
        host.to_owned()
    } else {
        format!("{host}:{PORT_DEFAULT}")
    };
    match ringlite_types::check_address(&address) {
        Ok(()) => Ok(address),
        // It may be a part of a password.
        Err(_) => Err("a host is invalid: write HOST, HOST:PORT or [IPV6]:PORT".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn location(url: &str) -> Result<Location, String> {
        match parse(url)? {
            Parsed::Stored(location, _) => Ok(location),
            Parsed::Temporary(Temporary::Named(name)) => Err(format!("temporary Some({name:?})")),
            Parsed::Temporary(_) => Err("temporary None".to_owned()),
        }
    }

    #[test]
    fn the_forms_of_the_sqlite_driver_are_accepted() {
        let plain = "ringlite:///shop?directory=data";
        for url in [
            format!("sqlite:{plain}"),
            format!("sqlite://{plain}?mode=rwc"),
        ] {
            let normalised = sqlx_core::Url::parse(&url).unwrap().to_string();
            for url in [url, normalised] {
                assert!(location(&url).unwrap() == location(plain).unwrap(), "{url}");
            }
        }
        for (url, name) in [
            (":memory:", None),
            ("sqlite://:memory:?cache=shared", None),
            ("sqlite://?mode=memory", None),
            ("sqlite:file:a?mode=memory&cache=private", None),
            ("sqlite:file:a?mode=memory", Some("file:a")),
        ] {
            assert_eq!(location(url).err(), Some(format!("temporary {name:?}")));
        }
    }

    fn remote(url: &str) -> Target {
        match location(url) {
            Ok(Location::Remote(target)) => target,
            _ => panic!("{url}"),
        }
    }

    #[test]
    fn a_url_names_hosts_or_a_directory() {
        let target = remote("ringlite://web:p%40ss:w@a,b:9002,[::1]/my%20shop?tls_ca=/ca.pem");
        assert_eq!(target.addresses, ["a:9001", "b:9002", "[::1]:9001"]);
        assert_eq!(target.database, "my shop");
        assert_eq!(target.login, Some(("web".into(), "p@ss:w".into())));
        let target = remote("ringlite://?host=a:1&host=b:2,c\n");
        assert_eq!(target.addresses, ["a:1", "b:2", "c:9001"]);
        assert_eq!(target.database, "main.db");
        let expected = Location::Embedded {
            directory: "/var/data".into(),
            settings: vec![("wal-size".into(), "4MiB".into())],
            database: "main".into(),
        };
        let parsed = location("ringlite://?directory=/var/data&wal_size=4MiB");
        assert!(parsed == Ok(expected));
    }

    #[test]
    fn a_mistake_is_explained_without_the_password() {
        for (url, expected) in [
            ("sqlite://shop.db", "expected a URL of the form"),
            ("ringlite:///shop", "either hosts or a directory"),
            (
                "ringlite://a/shop?directory=d",
                "either hosts or a directory",
            ),
            ("ringlite://a/shop?vfs=unix", "\"vfs\" is not an option"),
            ("sqlite://?mode=rwc", "expected a URL of the form"),
            ("ringlite://a/shop?mode=memory", "no in-memory"),
            ("shop.db?mode=rwc", "ringlite restore"),
            ("ringlite://web:secret@a/shop", "a login needs TLS"),
            ("ringlite://web:secret/1@a/shop", "%2F"),
            ("ringlite://web:secret?@a/shop", "a host is invalid"),
        ] {
            let error = location(url).err().unwrap();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{url}: {error}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(74), ..Default::default() })]

        #[test]
        fn an_accepted_url_has_a_query_that_names_the_same_place(
            rest in "([a1:@/?&=,%\\[\\]é ]|host=|directory=|mode=rw){0,12}"
        ) {
            if let Ok(first) = location(&format!("ringlite://{rest}")) {
                let again = location(&format!("ringlite://?{}", first.query()));
                prop_assert_eq!(again.map(|it| it.query()), Ok(first.query()));
            }
        }
    }
}
