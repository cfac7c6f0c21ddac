//! The nftables rules that drop what a machine sends from a virtual address after its lease. Each hook has a table:
//!
//! ```text
//! table ip keyraft-192.0.2.10 {
//!     set a { type ipv4_addr; flags timeout; elements = { 192.0.2.10 timeout 800ms } }
//!     set b { type ipv4_addr; flags timeout; }
//!     chain lease { type filter hook output priority 0; ip saddr 192.0.2.10 ip saddr != @a drop }
//! }
//! ```
//!
//! The two sets are timers. One is started while the rule still uses the other.

use netlink_bindings::nftables::{
    Chained, CmpOps, LookupFlags, MetaKeys, Nfgenmsg, PayloadBase, PushExprListAttrs, Registers, Request,
    SetFlags, VerdictCode,
};
use netlink_bindings::traits::Pusher;
use netlink_socket2::NetlinkSocket;
use std::ffi::CStr;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

const CHAIN: &CStr = c"lease";
const REGISTER: u32 = Registers::Reg1 as u32;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
/// The key types by which `nft list ruleset` prints elements.
const TYPE_IPV4_ADDR: u32 = 7;
const TYPE_IPV6_ADDR: u32 = 8;
/// More than the messages of any transaction.
const SEQUENCE_NUMBERS: u32 = 64;

/// A place where packets leave the machine. The numbers are those of linux/netfilter.h.
#[derive(PartialEq)]
struct Hook {
    family: u8,
    number: u32,
    /// The position of the sender's address in the packet.
    source_offset: u32,
}

const IPV4_OUTPUT: Hook = Hook { family: 2, number: 3, source_offset: 12 };
/// This includes neighbour advertisements, whose source is the advertised address.
const IPV6_OUTPUT: Hook = Hook { family: 10, number: 3, source_offset: 8 };
/// The kernel's own ARP messages, on all interfaces.
const ARP_OUTPUT: Hook = Hook { family: 3, number: 1, source_offset: 14 };
/// Gratuitous ARP from a packet socket, which passes no other hook.
const ARP_EGRESS: Hook = Hook { family: 5, number: 1, source_offset: 14 };

impl Hook {
    fn header(&self) -> Nfgenmsg {
        Nfgenmsg { nfgen_family: self.family, ..Nfgenmsg::default() }
    }
}

/// One of the two sets.
#[derive(Clone, Copy)]
pub(super) enum Timer {
    A,
    B,
}

impl Timer {
    pub(super) fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }

    fn name(self) -> &'static CStr {
        match self {
            Self::A => c"a",
            Self::B => c"b",
        }
    }
}

/// The tables of one address. Each change is one transaction.
pub(super) struct Filter {
    table: Vec<u8>,
    address: Vec<u8>,
    key_type: u32,
    hooks: &'static [Hook],
}

impl Filter {
    pub(super) fn of(ip: IpAddr) -> Self {
        // The command `nft` accepts no colon in a name.
        let table = format!("keyraft-{ip}").replace(':', "_").into_bytes();
        let (address, key_type, hooks): (_, _, &[Hook]) = match ip {
            IpAddr::V4(ip) => (ip.octets().to_vec(), TYPE_IPV4_ADDR, &[IPV4_OUTPUT, ARP_OUTPUT, ARP_EGRESS]),
            IpAddr::V6(ip) => (ip.octets().to_vec(), TYPE_IPV6_ADDR, &[IPV6_OUTPUT]),
        };
        Self { table, address, key_type, hooks }
    }

    /// Creates or replaces the tables. They drop everything from the address. Returns the timer that they use.
    pub(super) fn install(&self, netlink: &mut NetlinkSocket, interface: &str) -> io::Result<Timer> {
        self.commit(netlink, |batch, hook| {
            self.delete_table(batch, hook);
            let mut table = batch.request().op_newtable_do(&hook.header());
            table.encode().push_name_bytes(&self.table).push_userdata(&comment(std::process::id()));
            self.add_set(batch, hook, Timer::A);
            self.add_set(batch, hook, Timer::B);
            self.add_chain(batch, hook, interface);
            self.add_rule(batch, hook, Timer::A);
        })?;
        Ok(Timer::A)
    }

    /// Starts a timer, which the rules must not be using.
    pub(super) fn start_timer(
        &self,
        netlink: &mut NetlinkSocket,
        timer: Timer,
        time: Duration,
    ) -> io::Result<()> {
        // The kernel expects this attribute in network byte order, but netlink-bindings does not convert it.
        let millis = u64::try_from(time.as_millis()).map_err(io::Error::other)?.to_be();
        self.commit(netlink, |batch, hook| {
            let mut flush = batch.request().op_delsetelem_do(&hook.header());
            flush.encode().push_table_bytes(&self.table).push_set(timer.name());
            let mut add = batch.request().set_create().op_newsetelem_do(&hook.header());
            let elements =
                add.encode().push_table_bytes(&self.table).push_set(timer.name()).nested_elements();
            elements.nested_elem().push_timeout(millis).nested_key().push_value(&self.address);
        })
    }

    /// Lets packets from the address pass until this timer ends.
    pub(super) fn use_timer(&self, netlink: &mut NetlinkSocket, timer: Timer) -> io::Result<()> {
        self.commit(netlink, |batch, hook| {
            let mut flush = batch.request().op_delrule_do(&hook.header());
            flush.encode().push_table_bytes(&self.table).push_chain(CHAIN);
            self.add_rule(batch, hook, timer);
        })
    }

    /// Removes the tables if they exist.
    pub(super) fn remove(&self, netlink: &mut NetlinkSocket) -> io::Result<()> {
        self.commit(netlink, |batch, hook| self.delete_table(batch, hook))
    }

    /// True if this child process has created the tables.
    pub(super) fn belongs_to(&self, netlink: &mut NetlinkSocket, process: u32) -> io::Result<bool> {
        let mut request = Request::new().op_gettable_do(&self.hooks[0].header());
        request.encode().push_name_bytes(&self.table);
        match netlink.request(&request)?.recv_one().map_err(io::Error::from) {
            Ok((_, table)) => Ok(table.get_userdata().is_ok_and(|data| data == comment(process))),
            // Without the permission to read them, the child had none to create them.
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn commit(
        &self,
        netlink: &mut NetlinkSocket,
        change: impl Fn(&mut Chained<'_>, &Hook),
    ) -> io::Result<()> {
        let mut header = Nfgenmsg::default();
        header.set_res_id(NFNL_SUBSYS_NFTABLES);
        let mut batch = Chained::new(netlink.reserve_seq(SEQUENCE_NUMBERS));
        batch.request().op_batch_begin_do(&header);
        self.hooks.iter().for_each(|hook| change(&mut batch, hook));
        batch.request().op_batch_end_do(&header);
        Ok(netlink.request_chained(&batch.finalize())?.recv_all()?)
    }

    /// The table is added first, because deleting a missing one would fail the transaction.
    fn delete_table(&self, batch: &mut Chained<'_>, hook: &Hook) {
        batch.request().op_newtable_do(&hook.header()).encode().push_name_bytes(&self.table);
        batch.request().op_deltable_do(&hook.header()).encode().push_name_bytes(&self.table);
    }

    fn add_set(&self, batch: &mut Chained<'_>, hook: &Hook, timer: Timer) {
        let mut request = batch.request().set_create().op_newset_do(&hook.header());
        let set =
            request.encode().push_table_bytes(&self.table).push_name(timer.name()).push_id(timer as u32);
        set.push_flags(SetFlags::Timeout as u32)
            .push_key_type(self.key_type)
            .push_key_len(self.address.len() as u32);
    }

    fn add_chain(&self, batch: &mut Chained<'_>, hook: &Hook, interface: &str) {
        let mut request = batch.request().set_create().op_newchain_do(&hook.header());
        let chain = request.encode().push_table_bytes(&self.table).push_name(CHAIN).push_type(c"filter");
        let place = chain.nested_hook().push_num(hook.number).push_priority(0);
        if *hook == ARP_EGRESS {
            place.push_dev_bytes(interface.as_bytes());
        }
    }

    fn add_rule(&self, batch: &mut Chained<'_>, hook: &Hook, timer: Timer) {
        let mut request = batch.request().set_create().op_newrule_do(&hook.header());
        let mut rule = request.encode().push_table_bytes(&self.table).push_chain(CHAIN).nested_expressions();
        if *hook == ARP_EGRESS {
            rule = require_equal(load_protocol(rule), &ETHERTYPE_ARP);
        }
        rule = require_equal(self.load_source(rule, hook), &self.address);
        rule = require_absent(self.load_source(rule, hook), timer.name());
        let verdict = rule.nested_elem().nested_data_immediate().push_dreg(Registers::RegVerdict as u32);
        verdict.nested_data().nested_verdict().push_code(VerdictCode::Drop as u32);
    }

    fn load_source<P: Pusher>(&self, rule: PushExprListAttrs<P>, hook: &Hook) -> PushExprListAttrs<P> {
        let load = rule.nested_elem().nested_data_payload().push_dreg(REGISTER);
        let load = load.push_base(PayloadBase::NetworkHeader as u32).push_offset(hook.source_offset);
        load.push_len(self.address.len() as u32).end_nested().end_nested()
    }
}

fn load_protocol<P: Pusher>(rule: PushExprListAttrs<P>) -> PushExprListAttrs<P> {
    let load = rule.nested_elem().nested_data_meta().push_dreg(REGISTER);
    load.push_key(MetaKeys::Protocol as u32).end_nested().end_nested()
}

fn require_equal<P: Pusher>(rule: PushExprListAttrs<P>, value: &[u8]) -> PushExprListAttrs<P> {
    let compare = rule.nested_elem().nested_data_cmp().push_sreg(REGISTER).push_op(CmpOps::Eq as u32);
    compare.nested_data().push_value(value).end_nested().end_nested().end_nested()
}

fn require_absent<P: Pusher>(rule: PushExprListAttrs<P>, set: &CStr) -> PushExprListAttrs<P> {
    // The source register is attribute 2 (NFTA_LOOKUP_SREG), which netlink-bindings calls the id of the set.
    let lookup = rule.nested_elem().nested_data_lookup().push_set_id(REGISTER).push_set(set);
    lookup.push_flags(LookupFlags::Invert as u32).end_nested().end_nested()
}

/// A table's comment as `nft` stores it: the type 0, the length and the text.
fn comment(process: u32) -> Vec<u8> {
    let text = format!("process {process}\0");
    [&[0, text.len() as u8], text.as_bytes()].concat()
}
