step 'the only cable leads to a LAN with a DHCP server'
interface_with() { ip --json link | jq --raw-output ".[] | select(.address == \"$1\") | .ifname"; }
outside() { ip netns exec outside "$@"; }
nic=$(interface_with 52:54:00:00:02:01)
ip netns add outside
ip link set "$(interface_with 52:54:00:00:02:02)" netns outside name lan
ip -netns outside -batch - <<'LINES'
link set lo up
link set lan up
address add 10.0.0.254/24 dev lan
link add link lan name vlan10 up type vlan id 10
address add 10.0.10.254/24 dev vlan10
link add link lan name vlan20 up type vlan id 20
address add 10.0.20.254/24 dev vlan20
LINES
outside dnsmasq --port=0 --no-ping --dhcp-range=10.0.0.100,10.0.0.199 --dhcp-leasefile=/tmp/leases
cd /etc/systemd/network
printf '[Match]\nType=ether\n[Link]\nUnmanaged=yes\n' > 80-dhcp.network
printf '[NetDev]\nName=br0\nKind=bridge\n' > 10-br0.netdev
printf '[Match]\nName=%s\n[Network]\nBridge=br0\n' "$nic" > 10-port.network
printf '[Match]\nName=br0\n[Network]\nAddress=10.0.0.1/24\nGateway=10.0.0.254\n' > 10-br0.network
cd
networkctl reload
wait_until sh -c 'ip address show br0 | grep 10.0.0.1/'
ip address delete 10.0.0.1/32 dev lo
printf '\n[interfaces]\nsite = "br0"\n' >> /etc/berth/hostd.toml
systemctl restart berth-hostd

step 'guests get their addresses there, and reach the host and the LAN'
mkdir served
ldd /usr/sbin/keepalived | grep --only-matching '/[^ ]*' |
    xargs tar --create --dereference --file served/keepalived /usr/sbin/keepalived /etc/keepalived
outside setsid --fork python3 -m http.server --directory served > /dev/null 2>&1
printf '#!/bin/sh\nnc -ll -p 80 -e hostname &\nnc -ll -p 23 -e sh &\necho "serves $((2 * 40))"\n' > user-data
berth network create lan --interface site
for vm in a b; do
    berth vm create $vm --image tiny --cpus 1 --memory 192MiB --performance standard --user-data user-data --label name=$vm \
        --network lan,further-macs=00:00:5e:00:01:07,rate=500Mbit
done
lease_of() { awk -v mac="$(vm_field "$1" '.status.macs[0]')" '$2 == mac { print $3 }' /tmp/leases | grep .; }
declare -A addresses
# guest VM SCRIPT
guest() {
    outside timeout 400 bash -c 'exec 3<> "/dev/tcp/$0/23"; printf "(%s) 2>&1 < /dev/null\necho status \$?\n" "$1" >&3; sed "/^status/q" <&3' \
        "${addresses[$1]}" "$2" > output
    grep --quiet '^status 0' output || { cat output; return 1; }
}
for vm in a b; do
    guest_prints $vm 'serves 80'
    wait_until lease_of $vm
    addresses[$vm]=$(lease_of $vm)
    guest $vm 'ping -c 1 10.0.0.1 && ping -c 1 10.0.0.254'
    wait_until sh -c "berth vm list | grep -F ${addresses[$vm]}"
done
check_runs_as_on_a_server a
expect 'queues with the rate' 4 "$(tc qdisc | grep --count 'rate 500Mbit')"

step 'a trunk carries only its VLANs'
guest a 'modprobe 8021q; for n in 10 20; do ip link add link eth0 name v$n type vlan id $n; ip addr add 10.0.$n.5/24 dev v$n; ip link set v$n up; done'
guest a '! ping -c 1 -W 4 10.0.10.254'
berth vm nic update a --trunk 10
wait_until guest a 'ping -c 1 10.0.10.254'
refused 'No route' outside bash -c ': < /dev/tcp/10.0.20.5/80'
guest a '! ping -c 1 -W 4 10.0.20.254 && grep -x 0 /sys/class/net/v20/statistics/rx_packets'

step 'two guests share an address by VRRP'
# answers ADDRESS NAME
answers() { outside timeout 5 bash -c "head -n 1 < /dev/tcp/$1/80" | grep -x "$2"; }
priority=200
for vm in a b; do
    # Otherwise it would ask for its neighbours with the shared address and its own MAC address.
    guest $vm 'echo 2 > /proc/sys/net/ipv4/conf/all/arp_announce'
    guest $vm "modprobe macvlan; mkdir /k; mount -t tmpfs k /k; cd /k; wget -q -O - http://10.0.0.254:8000/keepalived | tar x; cp -r etc /
        printf '%s\n' 'vrrp_instance one {' 'interface eth0' use_vmac 'virtual_router_id 7' 'priority $priority' 'advert_int 3' \
            'virtual_ipaddress {' 10.0.0.50/32 '}' '}' > conf
        lib64/ld-* --library-path /k/lib/x86_64-linux-gnu usr/sbin/keepalived --vrrp -n -l -f /k/conf > /dev/console 2>&1 &"
    priority=100
    wait_until answers 10.0.0.50 a
done
guest_prints b 'BACKUP STATE'
berth vm nic update a --link down
wait_until answers 10.0.0.50 b
berth vm nic update a --link up
wait_until answers 10.0.0.50 a
guest a '[ $(cat /sys/class/net/eth0/carrier_down_count) -gt 0 ]'
expect 'the shared MAC address' 00:00:5e:00:01:07 "$(outside ip --json neighbour show 10.0.0.50 | jq --raw-output '.[].lladdr')"
expect 'queues with the rate' 4 "$(tc qdisc | grep --count 'rate 500Mbit')"

step 'a policy, and a limit for a boot disk'
berth network policy create shell --network lan --provider --selector name=b --ingress port:23
guest b 'ping -c 1 10.0.0.254'
expect 'the answer of a closed port' '' "$(answers "${addresses[b]}" b || true)"
berth network policy delete shell
wait_until answers "${addresses[b]}" b
berth vm update b --boot-iops 20
wait_until sh -c "virsh blkdeviotune $(domain_of b) vda | grep 'total_iops_sec *: 20'"
guest b 'time dd if=/dev/vda of=/dev/null bs=4096 count=400 iflag=direct'
echo "400 reads at 20 in a second: $(grep real output)"

step 'a wrong VLAN or gateway is named, and the host stays'
berth network create right --interface site --vlan 20 --subnet 10.0.20.0/24 --range 10.0.20.10-10.0.20.19 --gateway 10.0.20.254
berth network create vlan --interface site --vlan 30 --subnet 10.0.30.0/24 --range 10.0.30.10-10.0.30.19 --gateway 10.0.30.254
berth network create gateway --interface site --vlan 10 --subnet 10.0.10.0/24 --range 10.0.10.10-10.0.10.19 --gateway 10.0.10.253
for network in right vlan gateway; do berth vm nic attach b --network $network; done
wait_until sh -c 'berth network show vlan | grep "does not answer on VLAN 30"'
wait_until sh -c 'berth network show gateway | grep "the gateway 10.0.10.253 does not answer"'
expect 'what is wrong with the right one' '' "$(berth network show right | sed -n '/does not answer/p')"
berth host list | grep 'h1.*Alive'
remove_vm a

step 'FRR announces an address under systemd, also after its restart'
sed -i 's/^\(bgpd\|bfdd\)=no/\1=yes/' /etc/frr/daemons
systemctl restart frr
install --directory --owner frr --group frr /run/frr/router
cat > /run/frr/router/settings <<'LINES'
router bgp 65000
 bgp router-id 10.0.0.254
 no bgp ebgp-requires-policy
 neighbor 10.0.0.1 remote-as 65001
 neighbor 10.0.0.1 password sesame
LINES
outside /usr/lib/frr/bgpd --daemon --pathspace router --no_zebra --config_file /run/frr/router/settings
echo sesame | berth secret create bgp --from-file -
berth network peer create router --address 10.0.0.254 --asn 65000 --local-asn 65001 --password-secret bgp
berth address pool create outside --bgp --range 203.0.113.0/28
berth lb create web --port 80 --selector app=web --address 203.0.113.1
has_routes() { [ "$(vtysh --pathspace router --command 'show bgp ipv4 json' | jq --raw-output '.routes | keys[]')" = "$1" ]; }
wait_until has_routes 203.0.113.1/32
systemctl stop frr
wait_until has_routes ''
wait_until sh -c 'berth network peer show router | grep "FRR does not answer"'
systemctl start frr
wait_until has_routes 203.0.113.1/32
berth lb delete web
wait_until has_routes ''
step done
