//! Reads back which classifiers run on one side of an interface, in their order.

use std::io;

use aya::programs::{ProgramError, SchedClassifier, TcAttachType};
use aya::sys::SyscallError;
use nix::net::if_::if_indextoname;

use crate::net::qdisc::{self, Filter};
use crate::xdp::Device;

/// The name prefix of every agent's programs. They pass on unrelated packets, so their relative order does
/// not matter.
const PROGRAM_PREFIX: &str = "xbeat";

/// Returns whether the program sees every packet: it is attached, and no foreign classifier can decide before it.
///
/// TCX programs run before all filters, so a filter cannot be moved before them, and they are not considered then.
pub(super) fn is_in_effect(program: u32, device: &Device, side: TcAttachType) -> io::Result<bool> {
    // The queries would report an empty chain for an interface that was deleted. nix returns an empty name for it.
    if if_indextoname(device.index)?.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut chain = tcx(device, side)?;
    if !chain.iter().any(|filter| filter.program == Some(program)) {
        chain = qdisc::filters(device.index, matches!(side, TcAttachType::Egress))?;
    }
    let mut ours = chain.iter().take_while(|filter| filter.name.starts_with(PROGRAM_PREFIX));
    Ok(ours.any(|filter| filter.program == Some(program)))
}

/// Returns the TCX programs; there are none before Linux 6.6. Without CAP_SYS_ADMIN, only an empty chain can
/// be read.
fn tcx(device: &Device, side: TcAttachType) -> io::Result<Vec<Filter>> {
    let programs = match SchedClassifier::query_tcx(device.index, side) {
        Ok((_, programs)) => programs,
        Err(ProgramError::SyscallError(SyscallError { call: "bpf_prog_query", .. })) => Vec::new(),
        Err(error) => return Err(io::Error::other(error)),
    };
    let filters = programs.iter().map(|program| Filter {
        handle: 0,
        program: Some(program.id()),
        name: program.name_as_str().unwrap_or_default().to_owned(),
    });
    Ok(filters.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_interface_is_an_error() {
        let device = Device { name: "deleted0".to_owned(), index: i32::MAX.cast_unsigned() };
        for side in [TcAttachType::Ingress, TcAttachType::Egress] {
            is_in_effect(1, &device, side).unwrap_err();
        }
    }
}
