//! Former names of builder methods, which released applications still call.

use std::time::Duration;

use super::NodeBuilder;

impl NodeBuilder {
    #[doc(hidden)]
    #[must_use]
    pub fn statement_time(self, limit: Duration) -> Self {
        self.statement_timeout(limit)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn write_wait(self, limit: Duration) -> Self {
        self.busy_timeout(limit)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn idle_time(self, limit: Duration) -> Self {
        self.idle_transaction_timeout(limit)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn read_time(self, limit: Duration) -> Self {
        self.read_timeout(limit)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn address(self, address: impl Into<String>) -> Self {
        self.advertise_address(address)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn tls_ask_clients(self, require: bool) -> Self {
        self.tls_require_client_cert(require)
    }
}
