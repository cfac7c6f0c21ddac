"""Asks each member for addresses, by ARP and neighbour solicitation, on the member's own port of the bridge.

Arguments: the number of members, and the addresses. Prints a line for each round: ADDRESS=MEMBER for every frame in which
a member claimed one of them, in the order of arrival. This is not Rust, where sending a frame needs unsafe code.
"""

import errno
import ipaddress
import socket
import struct
import sys
import time

INTERVAL_SECONDS = 0.02
ARP, IPV6, ETH_P_ALL = b"\x08\x06", b"\x86\xdd", 3
ICMPV6, SOLICITATION, ADVERTISEMENT = 58, 135, 136
SO_RCVBUFFORCE, SOL_PACKET, PACKET_IGNORE_OUTGOING = 33, 263, 23
# The MAC address is that of the central bridge, so that the answers are not flooded to the other members.
OWN_MAC = bytes.fromhex("0277000000fe")
OWN_IPV4 = ipaddress.ip_address("10.77.0.254").packed
OWN_IPV6 = ipaddress.ip_address("fd77::254").packed


def question(address):
    if len(address) == 4:
        request = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1) + OWN_MAC + OWN_IPV4 + bytes(6) + address
        return b"\xff" * 6 + OWN_MAC + ARP + request
    group = ipaddress.ip_address("ff02::1:ff00:0").packed[:13] + address[13:]
    body = bytes(4) + address + b"\x01\x01" + OWN_MAC
    length = 4 + len(body)
    summed = OWN_IPV6 + group + struct.pack("!IIBx", length, ICMPV6, SOLICITATION) + body
    checksum = -int.from_bytes(summed, "big") % 0xFFFF
    header = struct.pack("!IHBB", 6 << 28, length, ICMPV6, 255) + OWN_IPV6 + group
    return b"\x33\x33" + group[12:] + OWN_MAC + IPV6 + header + struct.pack("!BxH", SOLICITATION, checksum) + body


def claimed(frame):
    """The address that neighbours learn from a frame. Requests and announcements count like answers."""
    if frame[12:14] == ARP:
        return frame[28:32]
    if frame[12:14] == IPV6 and frame[20] == ICMPV6:
        return {ADVERTISEMENT: frame[62:78], SOLICITATION: frame[22:38]}.get(frame[54])
    return None


def send(wire, frame, port):
    try:
        wire.sendto(frame, (port, 0))
    except OSError as error:
        # A test has taken the link down.
        if error.errno not in (errno.ENETDOWN, errno.ENOBUFS):
            raise


def received(wire):
    while True:
        try:
            frame, (port, *_) = wire.recvfrom(128, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        yield port, claimed(frame)


def main():
    ports = {f"m{index}": index for index in range(int(sys.argv[1]))}
    addresses = {ipaddress.ip_address(text).packed: text for text in sys.argv[2:]}
    questions = [question(address) for address in addresses]
    wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    wire.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
    wire.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    while True:
        for frame in questions:
            # Twice, so that the answers of two holders alternate.
            for port in [*ports, *ports]:
                send(wire, frame, port)
        time.sleep(INTERVAL_SECONDS)
        claims = [f"{addresses[ip]}={ports[port]}" for port, ip in received(wire) if port in ports and ip in addresses]
        print(*claims, flush=True)


main()
