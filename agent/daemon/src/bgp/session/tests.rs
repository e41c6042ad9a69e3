//! Tests the BGP state machine with messages that are written by hand from RFC 4271, section 4.

use proptest::prelude::*;

use super::*;

const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;
const ROUTE_REFRESH: u8 = 5;
const OWN: Parameters = Parameters {
    asn: 65_100,
    router_id: Ipv4Addr::new(10, 1, 0, 2),
    hold_time: Duration::from_secs(9),
    router_asn: None,
};
const ROUTER_ID: [u8; 4] = [10, 1, 0, 1];
const STATES: [SessionState; 3] =
    [SessionState::OpenSent, SessionState::OpenConfirm, SessionState::Established];

fn second(count: u64) -> Instant {
    Instant::ZERO.after(Duration::from_secs(count))
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[0xff; 16][..], &(19 + body.len() as u16).to_be_bytes(), &[kind], body].concat()
}

fn open(asn: u16, hold_time: u16, id: [u8; 4], capabilities: &[u8]) -> Vec<u8> {
    let length = capabilities.len() as u8;
    let options = if length == 0 { vec![0] } else { [&[length + 2, 2, length], capabilities].concat() };
    frame(OPEN, &[&[4][..], &asn.to_be_bytes(), &hold_time.to_be_bytes(), &id, &options].concat())
}

fn session_in(state: SessionState) -> Session {
    let mut session = Session::new(OWN, Families::Both, false, second(0)).unwrap();
    for message in [open(65_001, 90, ROUTER_ID, &[]), frame(KEEPALIVE, &[])] {
        if session.state() != state {
            session.receive(&message, second(0)).unwrap();
        }
    }
    session.output.clear();
    session
}

/// Returns the code and subcode of the NOTIFICATION that the router gets, or zeros if it gets none.
fn codes(error: &SessionError) -> [u8; 2] {
    let Some(message) = error.notification() else { return [0, 0] };
    let bytes = encode_message(&message).unwrap();
    [bytes[19], bytes[20]]
}

#[test]
fn each_message_in_each_state() {
    use SessionState::{Established, OpenConfirm};
    const FSM_ERROR: Result<SessionState, [u8; 2]> = Err([5, 0]);
    for (message, expected) in [
        (open(65_001, 90, ROUTER_ID, &[]), [Ok(OpenConfirm), FSM_ERROR, FSM_ERROR]),
        (frame(KEEPALIVE, &[]), [FSM_ERROR, Ok(Established), Ok(Established)]),
        (frame(UPDATE, &[0; 4]), [FSM_ERROR, FSM_ERROR, Ok(Established)]),
        (frame(ROUTE_REFRESH, &[0, 1, 0, 1]), [FSM_ERROR, FSM_ERROR, Ok(Established)]),
        (frame(NOTIFICATION, &[6, 2]), [Err([0, 0]); 3]),
        (vec![0; 19], [Err([1, 1]); 3]),
        (frame(UPDATE, &[0; 4078]), [Err([1, 2]); 3]),
        (frame(9, &[]), [Err([1, 3]); 3]),
        (frame(UPDATE, &[0, 9, 0, 0]), [Err([3, 1]); 3]),
    ] {
        for (state, expected) in STATES.into_iter().zip(expected) {
            let mut session = session_in(state);
            let result = session.receive(&message, second(1)).map_err(|error| codes(&error));
            assert_eq!(result.map(|()| session.state()), expected, "type {} in {state:?}", message[18]);
            assert_eq!(session.needs_refresh, expected.is_ok() && message[18] == ROUTE_REFRESH);
        }
    }
}

#[test]
fn an_unacceptable_open_is_refused_with_its_subcode() {
    for (router_asn, message, subcode) in [
        (Some(65_002), open(65_001, 90, ROUTER_ID, &[]), 2),
        (None, open(0, 90, ROUTER_ID, &[]), 2),
        (None, open(65_001, 90, [0; 4], &[]), 3),
        (None, open(65_100, 90, OWN.router_id.octets(), &[]), 3),
        (None, open(65_001, 0, ROUTER_ID, &[]), 6),
        (None, open(65_001, 2, ROUTER_ID, &[]), 6),
    ] {
        let mut session =
            Session::new(Parameters { router_asn, ..OWN }, Families::Both, false, second(0)).unwrap();
        assert_eq!(codes(&session.receive(&message, second(0)).unwrap_err()), [2, subcode]);
    }
}

#[test]
fn capabilities_are_negotiated_and_unknown_ones_ignored() {
    let plain = session_in(SessionState::Established).established().unwrap();
    assert!(plain.has_ipv4 && !plain.has_ipv6 && !plain.has_four_byte_asn && !plain.has_extended_next_hop);
    let capabilities: [&[u8]; 4] =
        [&[1, 4, 0, 2, 0, 1], &[65, 4, 0, 1, 0, 0], &[5, 6, 0, 1, 0, 1, 0, 2], &[200, 1, 7]];
    let mut session = session_in(SessionState::OpenSent);
    let messages = [open(AS_TRANS, 3, ROUTER_ID, &capabilities.concat()), frame(KEEPALIVE, &[])];
    session.receive(&messages.concat(), second(0)).unwrap();
    let expected = Negotiated {
        router_asn: 65_536,
        hold_time: Duration::from_secs(3),
        has_four_byte_asn: true,
        has_ipv4: false,
        has_ipv6: true,
        has_extended_next_hop: true,
    };
    assert_eq!(session.established(), Some(expected));
    assert_eq!(session.output, frame(KEEPALIVE, &[]));
}

#[test]
fn an_unknown_family_does_not_hide_the_extended_next_hop() {
    const VPN_MULTICAST: [u8; 6] = [0, 1, 0, 129, 0, 2];
    for (second_entry, expected) in [([0, 1, 0, 1, 0, 2], true), (VPN_MULTICAST, false)] {
        let capability = [&[5, 12][..], &VPN_MULTICAST, &second_entry].concat();
        let mut session = session_in(SessionState::OpenSent);
        let messages = [open(65_001, 90, ROUTER_ID, &capability), frame(KEEPALIVE, &[])];
        session.receive(&messages.concat(), second(0)).unwrap();
        assert_eq!(session.established().unwrap().has_extended_next_hop, expected);
    }
}

#[test]
fn after_a_refusal_each_family_is_offered_and_negotiated_alone() {
    let both = [[1, 4, 0, 1, 0, 1], [1, 4, 0, 2, 0, 1]];
    for (is_over_ipv6, attempts) in [
        (false, [[true, false], [false, true], [true, true]]),
        (true, [[false, true], [true, false], [true, true]]),
    ] {
        let mut families = Families::Both;
        for expected in attempts {
            families = families.after_refusal(is_over_ipv6);
            let mut session = Session::new(OWN, families, is_over_ipv6, second(0)).unwrap();
            assert_eq!(both.map(|family| session.output.windows(6).any(|sent| sent == family)), expected);
            let messages = [open(65_001, 90, ROUTER_ID, &both.concat()), frame(KEEPALIVE, &[])];
            session.receive(&messages.concat(), second(0)).unwrap();
            let negotiated = session.established().unwrap();
            assert_eq!([negotiated.has_ipv4, negotiated.has_ipv6], expected);
        }
    }
}

#[test]
fn a_shutdown_message_is_quoted_and_escaped() {
    let body = [&[6, 2, 9][..], b"upgrade\n!"].concat();
    let error =
        session_in(SessionState::Established).receive(&frame(NOTIFICATION, &body), second(0)).unwrap_err();
    assert!(error.to_string().ends_with(r#"(6/2), "upgrade\n!""#), "{error}");
}

#[test]
fn keepalives_are_sent_but_do_not_pile_up() {
    let mut session = session_in(SessionState::Established);
    assert_eq!(session.next_timeout(), second(3));
    for now in 3..100 {
        session.receive(&frame(KEEPALIVE, &[]), second(now)).unwrap();
        session.handle_timeout(second(now)).unwrap();
        assert_eq!(session.output, frame(KEEPALIVE, &[]));
    }
}

#[test]
fn a_message_that_never_ends_lets_the_hold_timer_expire() {
    let mut session = session_in(SessionState::Established);
    for (now, part) in (0..9).zip(frame(UPDATE, &[0; 4000]).chunks(19)) {
        session.receive(part, second(now)).unwrap();
        session.handle_timeout(second(now)).unwrap();
    }
    assert_eq!(codes(&session.handle_timeout(second(9)).unwrap_err()), [4, 0]);
}

/// Generates garbage, valid headers with any body, and OPEN messages with any capabilities.
fn any_message() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![0..8_u8, 64..74_u8, any::<u8>()];
    let bytes = prop::collection::vec(byte.clone(), 0..40);
    let capability =
        (byte, bytes.clone()).prop_map(|(code, value)| [vec![code, value.len() as u8], value].concat());
    prop_oneof![
        bytes.clone(),
        Just(frame(KEEPALIVE, &[])),
        Just(frame(UPDATE, &[0; 4077])),
        (0..7_u8, bytes).prop_map(|(kind, body)| frame(kind, &body)),
        prop::collection::vec(capability, 0..4).prop_map(|all| open(65_001, 90, ROUTER_ID, &all.concat())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn any_input_has_one_outcome_however_it_is_split_and_needs_bounded_memory(
        state in prop::sample::select(STATES.to_vec()),
        messages in prop::collection::vec(any_message(), 1..6),
        segment in 1..200_usize,
    ) {
        let stream = messages.concat();
        let mut whole = session_in(state);
        let mut split = whole.clone();
        let expected = whole.receive(&stream, second(1)).map_err(|error| codes(&error));
        let result = stream.chunks(segment).try_for_each(|part| split.receive(part, second(1)));
        prop_assert_eq!(result.map_err(|error| codes(&error)), expected);
        prop_assert!(split.input.len() < usize::from(MAX_MESSAGE_LEN));
        prop_assert_eq!(split, whole);
    }
}
