"""A captured frame, as the lab's checks see it: ARP, NDP or memberlist. Pure; dissection.py makes these from bytes."""

from __future__ import annotations

import msgspec


class Arp(msgspec.Struct, frozen=True, kw_only=True, tag="arp"):
    """An ARP packet. `operation` 1 is a request, 2 a reply; `from_mac` and `to_mac` come from the Ethernet header."""

    at: float
    from_mac: str
    to_mac: str
    operation: int
    sender_mac: str
    sender: str
    target_mac: str
    target: str

    @property
    def claims(self) -> tuple[str, str] | None:
        """Return the IP and MAC address that this frame binds; a probe (RFC 5227 section 1.1) binds none."""
        return None if self.sender == "0.0.0.0" else (self.sender, self.sender_mac)  # noqa: S104 - an address, not a listener

    @property
    def gratuitous(self) -> bool:
        """Whether it is an announcement: sender and target are one address."""
        return self.sender == self.target

    def __str__(self) -> str:
        if self.gratuitous:
            return f"gratuitous ARP: {self.sender} is at {self.sender_mac}"
        if self.operation == 1:
            return f"ARP: {self.sender} asks for {self.target}"
        return f"ARP: {self.sender} is at {self.sender_mac}, to {self.target}"


class Ndp(msgspec.Struct, frozen=True, kw_only=True, tag="ndp"):
    """A neighbour solicitation or advertisement. `link_address` is empty when the option is missing."""

    at: float
    from_mac: str
    to_mac: str
    advertisement: bool
    source: str
    destination: str
    target: str
    link_address: str
    solicited: bool = False
    override: bool = False

    @property
    def claims(self) -> tuple[str, str] | None:
        """Return the IP and MAC address that this frame binds."""
        return (self.target, self.link_address or self.from_mac) if self.advertisement else None

    @property
    def gratuitous(self) -> bool:
        """Whether it is an unsolicited advertisement."""
        return self.advertisement and not self.solicited

    def __str__(self) -> str:
        if not self.advertisement:
            return f"neighbour solicitation: {self.source} asks for {self.target}"
        kind = "neighbour advertisement" if self.solicited else "unsolicited neighbour advertisement"
        return f"{kind}: {self.target} is at {self.link_address}{', override' if self.override else ''}"


class Gossip(msgspec.Struct, frozen=True, kw_only=True, tag="gossip"):
    """An encrypted memberlist packet."""

    at: float
    source: str
    destination: str
    transport: str
    size: int

    @property
    def claims(self) -> None:
        """Return None: gossip binds no address."""
        return

    def __str__(self) -> str:
        return f"gossip: {self.source} to {self.destination}, {self.transport}, {self.size} bytes"


Frame = Arp | Ndp | Gossip
