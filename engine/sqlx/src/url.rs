//! Parses `ringlite://` URLs, in the forms that the Python package accepts.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use ringlite_session::Target;

const PORT_DEFAULT: u16 = 9001;
const FORMS: &str = "ringlite://HOST,HOST/DATABASE or ringlite:///DATABASE?directory=DIRECTORY";

/// The database that a URL names.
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
    /// The message never repeats the URL, which may have a password.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let rest = url.trim().strip_prefix("ringlite://");
        let rest = rest.ok_or_else(|| format!("expected a URL of the form {FORMS}"))?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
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
    let address = match after_brackets.contains(':') {
        true => host.to_owned(),
        false => format!("{host}:{PORT_DEFAULT}"),
    };
    match ringlite_replica::member::check_address(&address) {
        Ok(()) => Ok(address),
        // It may be a part of a password.
        Err(_) => Err("a host is invalid: write HOST, HOST:PORT or [IPV6]:PORT".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn remote(url: &str) -> Target {
        match Location::parse(url) {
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
        let parsed = Location::parse("ringlite://?directory=/var/data&wal_size=4MiB");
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
            ("ringlite://a/shop?mode=rwc", "\"mode\" is not an option"),
            ("ringlite://web:secret@a/shop", "a login needs TLS"),
            ("ringlite://web:secret/1@a/shop", "%2F"),
            ("ringlite://web:secret?@a/shop", "a host is invalid"),
        ] {
            let error = Location::parse(url).err().unwrap();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{url}: {error}"
            );
        }
    }

    proptest! {
        #[test]
        fn an_accepted_url_has_a_query_that_names_the_same_place(
            rest in "([a1:@/?&=,%\\[\\]é ]|host=|directory=){0,12}"
        ) {
            if let Ok(location) = Location::parse(&format!("ringlite://{rest}")) {
                let again = Location::parse(&format!("ringlite://?{}", location.query()));
                prop_assert_eq!(again.map(|it| it.query()), Ok(location.query()));
            }
        }
    }
}
