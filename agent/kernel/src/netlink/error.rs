//! The errors of netlink requests.

use std::io;
use std::time::Duration;

use nix::errno::Errno;

/// The kernel normally replies within the system call, unless another task holds the RTNL lock for long.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A failed request. Unless the kernel refused it, it may still have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// With the kernel's own text, if it has one (`NLMSGERR_ATTR_MSG`).
    #[error("the kernel refused: {}", .1.as_deref().unwrap_or(.0.desc()))]
    Refused(Errno, Option<String>),
    #[error("the kernel did not answer within {} s", REPLY_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the connection to the kernel broke")]
    Broken,
    #[error("the kernel's answer cannot be decoded: {0}")]
    Undecodable(String),
}

impl RequestError {
    /// `code` is negative, as the kernel sends it.
    pub(super) fn refused(code: i32, text: Option<&str>) -> Self {
        Self::Refused(Errno::from_raw(code.saturating_neg()), text.map(str::to_owned))
    }
}

impl From<RequestError> for io::Error {
    fn from(error: RequestError) -> Self {
        Self::other(error)
    }
}
