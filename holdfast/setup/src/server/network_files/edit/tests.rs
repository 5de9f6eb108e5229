use super::*;

const VIP: &str = "10.0.0.13";
const OWN: &str = "10.0.0.131";

/// Asserts what each text becomes. `None` means that it must be left alone.
#[track_caller]
fn assert_edits(format: Format, cases: &[(&str, Option<&str>)]) {
    for (vip, own) in [(VIP, OWN), ("fd00::13", "fd00::131")] {
        let fill = |text: &str| text.replace("VIP", vip).replace("OWN", own);
        for (text, expected) in cases {
            let text = fill(text);
            assert!(assigns(format, &text, vip.parse().unwrap()), "{text}");
            let edited = without(format, &text, vip.parse().unwrap(), own.parse().unwrap());
            assert_eq!(edited, expected.map(fill), "{text}");
        }
    }
}

#[test]
fn only_a_line_that_assigns_the_address_counts() {
    let counts = |line: &str| {
        assigns(
            Format::Ifupdown,
            &line.replace("VIP", "10.0.0.13"),
            [10, 0, 0, 13].into(),
        )
    };
    for line in [
        "  address VIP",
        "Address=VIP/24",
        "address2=VIP/24,10.0.0.1",
        " - \"VIP/24\"",
        "addresses: [10.0.0.2/24, VIP/24]",
        "up ip addr add VIP/24 dev eth0",
    ] {
        assert!(counts(line), "{line}");
    }
    for line in [
        "# address VIP",
        "address VIP1/24",
        "addresses: [VIP]",
        "- VIP",
        "- from: VIP/32",
        "From=VIP/32",
        "DNS=VIP",
    ] {
        assert!(!counts(line), "{line}");
    }
}

#[test]
fn ifupdown_keeps_its_gateway_and_its_other_address() {
    let gateway = "auto eth0\niface eth0 inet static\n  address OWN/24\n  gateway 10.0.0.1\n";
    let primary = gateway.replace("OWN", "VIP");
    let stanza = |name: &str, address: &str| format!("iface {name} inet static\n  address {address}/24\n");
    let dhcp = "auto eth0\niface eth0 inet dhcp\n";
    assert_edits(
        Format::Ifupdown,
        &[
            (&format!("{primary}{}", stanza("eth0", "OWN")), Some(gateway)),
            (&format!("{gateway}{}", stanza("eth0", "VIP")), Some(gateway)),
            (
                &format!("{primary}auto eth0:1\n{}", stanza("eth0:1", "OWN")),
                Some(gateway),
            ),
            (
                &format!("{gateway}auto eth0:1\n{}", stanza("eth0:1", "VIP")),
                Some(gateway),
            ),
            (
                &format!(
                    "{}{}",
                    dhcp.replace("auto eth0", "auto eth0 eth0:1"),
                    stanza("eth0:1", "VIP")
                ),
                Some(dhcp),
            ),
            (
                &format!("{gateway}  up ip addr add VIP/24 dev eth0\n  down ip addr del VIP/24 dev eth0\n"),
                Some(gateway),
            ),
            (
                "iface eth0 inet static\n address VIP\n netmask 24\n mtu 1400\n# Ours: VIP\niface eth0 inet static\n address OWN/24\n",
                Some("iface eth0 inet static\n address OWN\n netmask 24\n mtu 1400\n# Ours: VIP\n"),
            ),
            (&primary, None),
            (&format!("{primary}{}", stanza("eth1", "OWN")), None),
            (&format!("{primary}{}  mtu 1400\n", stanza("eth0", "OWN")), None),
            (
                &format!(
                    "{primary}  up ip route add 10.1.0.0/16 via 10.0.0.2 src VIP\n{}",
                    stanza("eth0", "OWN")
                ),
                None,
            ),
            (&format!("{gateway}{}", stanza("eth0:1", "VIP")), None),
            (
                &format!("{gateway}  up ip addr add VIP/24 dev eth0 && /root/routes\n"),
                None,
            ),
        ],
    );
}

#[test]
fn netplan_loses_only_the_entry_in_any_style() {
    let block =
        |rest: &str| format!("# Ours.\nnetwork:\n  ethernets:\n    eth0:\n      addresses:{rest}      mtu: 1400\n");
    let flow = |list: &str| format!("network: {{version: 2, vlans: {{voice: {{addresses: [{list}], id: 10}}}}}}\n");
    let own = block("\n      - OWN/24\n");
    assert_edits(
        Format::Netplan,
        &[
            (&block("\n      - VIP/24 # Phones\n      - OWN/24\n"), Some(&own)),
            (
                &block("\n      - OWN/24\n      - \"VIP/24\":\n          label: eth0:1\n"),
                Some(&own),
            ),
            (&block("\n        - VIP/24\n"), Some(&block(" []\n"))),
            (&block(" [VIP/24, OWN/24] # Both\n"), Some(&block(" [OWN/24] # Both\n"))),
            (&flow("'OWN/24', 'VIP/24'"), Some(&flow("'OWN/24'"))),
            (&flow("VIP/24"), Some(&flow(""))),
            (&block(" [VIP/24]\n      routing-policy:\n      - from: VIP\n"), None),
            (&block(" [VIP/24\n"), None),
        ],
    );
}

#[test]
fn networkd_loses_the_line_or_its_section() {
    let own = "[Match]\nName=eth0\n[Network]\nAddress=OWN/24\nGateway=10.0.0.1\n";
    assert_edits(
        Format::Networkd,
        &[
            (&own.replace("[Network]\n", "[Network]\nAddress=VIP/24\n"), Some(own)),
            (&format!("[Address]\nLabel=eth0:1\nAddress=VIP/24\n{own}"), Some(own)),
            (&format!("{own}Address=VIP/24\n[Route]\nPreferredSource=VIP\n"), None),
        ],
    );
}

#[test]
fn network_manager_keeps_its_gateway_and_an_address() {
    let file = |addresses: &str| format!("[ipv4]\n{addresses}method=manual\n");
    let own = file("address1=OWN/24,10.0.0.1\n");
    assert_edits(
        Format::NetworkManager,
        &[
            (&file("address1=VIP/24,10.0.0.1\naddress2=OWN/24\n"), Some(&own)),
            (&file("address1=OWN/24,10.0.0.1\naddress2=VIP/24\n"), Some(&own)),
            (
                &file("address1=VIP/24\naddress2=OWN/24\n"),
                Some(&file("address1=OWN/24\n")),
            ),
            ("[ipv4]\naddress1=VIP/24\nmethod=auto\n", Some("[ipv4]\nmethod=auto\n")),
            (&file("address1=VIP/24\n"), None),
            (&file("address1=VIP/24,10.0.0.1\n"), None),
        ],
    );
}
