# Uses the guest of running.sh, whose console is logged in.
step 'a load balancer, an external address and a policy'
# This server's systemd-networkd takes over every new Ethernet device, and removes its addresses.
printf '[Match]\nName=uplink\n[Link]\nUnmanaged=yes\n' > /etc/systemd/network/10-uplink.network
networkctl reload
ip netns add outside
ip link add uplink type veth peer name eth0 netns outside
ip address add 192.0.2.1/24 dev uplink
ip link set uplink up
ip -netns outside address add 192.0.2.2/24 dev eth0
ip -netns outside link set eth0 up
# answers ADDRESS PORT: the guest tells a client outside its name.
answers() { ip netns exec outside timeout 10 bash -c "head -n 1 < /dev/tcp/$1/$2" | grep -x db; }
echo 'for port in 80 81; do nc -ll -p $port -e hostname & done; echo $((2 * 40))th' |
    berth vm console db --input - --until 80th --timeout 5m > /dev/null
berth vm label db app=db
berth address pool create outside --range 192.0.2.100-192.0.2.101
berth lb create web --port 8080:80 --selector app=db --address 192.0.2.100
berth address attach db --address 192.0.2.101
wait_until answers 192.0.2.100 8080
wait_until answers 192.0.2.101 81
berth network policy create web --selector app=db --ingress port:80
wait_until answers 192.0.2.101 80
expect 'the answer of a closed port' '' "$(answers 192.0.2.101 81 || true)"

step 'rules that were flushed come back'
nft flush ruleset
wait_until answers 192.0.2.100 8080
expect 'the answer of a closed port' '' "$(answers 192.0.2.101 81 || true)"
berth network policy delete web
wait_until answers 192.0.2.101 81
berth address detach db
berth lb delete web
guest_still_writes
