"""Stand-ins for the network plugin, for DNS and for kube-proxy."""
import itertools
import random
import select
import socket
import struct
import subprocess
import threading
from pathlib import Path

from support import matches, run, spawn

HOST = "10.244.0.1"
# Seconds until DNS and the proxy know of a change. In a real cluster it takes about as long.
LAG = 1


class Network:
    def __init__(self, scratch):
        run("ip", "-batch", "-", stdin=f"link set lo up\naddr add {HOST}/32 dev lo\nroute add local 10.96.0.0/16 dev lo\n")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self.resolver = scratch / "resolv.conf"
        self.resolver.write_text(f"nameserver {HOST}\n")
        self.resolver.chmod(0o644)
        run("mount", "--bind", self.resolver, "/etc/resolv.conf")
        self.numbers = itertools.count(2)
        self.lock = threading.Lock()
        self.pods = {}  # by address
        self.slices = {}  # endpoint slices, `LAG` seconds late
        self.listening = set()

    def serve(self, api):
        self.policies = api.watch("/apis/networking.k8s.io/v1/networkpolicies")
        self.services = api.watch("/api/v1/services", self.listen)
        self.existing_slices = api.watch("/apis/discovery.k8s.io/v1/endpointslices",
                                         lambda new: threading.Timer(LAG, self.note, [new]).start())
        spawn(self.answer_dns)

    def note(self, new):
        key = new["metadata"]["namespace"], new["metadata"]["name"]
        with self.lock:
            if key not in self.slices or self.slices[key]["metadata"]["generation"] <= new["metadata"]["generation"]:
                self.slices = {**self.slices, key: new}

    def endpoints(self, namespace, service):
        """Each endpoint of a service, with its ports by name."""
        return [(endpoint, {port["name"]: port["port"] for port in piece["ports"]})
                for (space, name), piece in self.slices.items() if (space, name) in self.existing_slices
                if (space, piece["metadata"]["labels"]["kubernetes.io/service-name"]) == (namespace, service)
                for endpoint in piece["endpoints"] or []]

    # --- the network plugin ---

    def attach(self, pod):
        """Returns a new address, and the process that holds its network namespace."""
        number = next(self.numbers)
        address, link = f"10.244.{number // 250}.{number % 250}", f"pod{number}"
        holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep 1d"], stdout=subprocess.PIPE)
        holder.stdout.readline()
        with self.lock:
            rules = [rule for other in self.pods.items()
                     for rule in (*self.prohibitions((address, pod), other), *self.prohibitions(other, (address, pod)))]
            self.pods[address] = pod
        run("ip", "-batch", "-", stdin="\n".join([
            f"link add {link} type veth peer name eth0 netns {holder.pid}", f"addr add {HOST}/32 dev {link}",
            f"link set {link} up", f"route add {address} dev {link}", *rules, ""]))
        run("nsenter", "-t", holder.pid, "-n", "ip", "-batch", "-", stdin="\n".join([
            "link set lo up", f"addr add {address}/32 dev eth0", "link set eth0 up", f"route add {HOST} dev eth0",
            f"route add default via {HOST}", ""]))
        return address, holder

    def detach(self, address, holder):
        with self.lock:
            del self.pods[address]
        run("ip", "route", "del", address)
        holder.kill()
        holder.communicate()

    def prohibitions(self, source, target):
        """Routing rules that enforce the network policies between two pods of a namespace."""
        (source_address, client), (target_address, server) = source, target
        namespace = server["metadata"]["namespace"]
        policies = [policy["spec"] for (space, _), policy in list(self.policies.items())
                    if space == namespace == client["metadata"]["namespace"] and matches(policy["spec"]["podSelector"], server)]
        allowed = {port["port"] for policy in policies for rule in policy["ingress"] for port in rule["ports"]
                   if "from" not in rule or any(matches(peer["podSelector"], client) for peer in rule["from"])}
        ports = {port["containerPort"] for container in server["spec"]["containers"] for port in container.get("ports", [])}
        return [f"rule add from {source_address} to {target_address} ipproto tcp dport {port} prohibit"
                for port in ports - allowed if policies]

    # --- DNS ---

    def resolve(self, name):
        match name.split("."):
            case [service, namespace, "svc", "cluster", "local"] if (namespace, service) in self.services:
                return [self.services[namespace, service]["spec"]["clusterIP"]]
            case [host, service, namespace, "svc", "cluster", "local"]:
                return [endpoint["addresses"][0] for endpoint, _ in self.endpoints(namespace, service)
                        if endpoint.get("hostname") == host and endpoint["conditions"]["ready"]]
        return []

    def answer_dns(self):
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((HOST, 53))
        while True:
            query, client = server.recvfrom(512)
            labels, end = [], 12
            while length := query[end]:
                labels.append(query[end + 1:end + 1 + length].decode())
                end += 1 + length
            addresses = self.resolve(".".join(labels))
            answers = addresses if query[end + 1:end + 3] == b"\0\1" else []  # only type A
            header = query[:2] + struct.pack(">5H", 0x8580 if addresses else 0x8583, 1, len(answers), 0, 0)
            records = [struct.pack(">3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) for address in answers]
            server.sendto(header + query[12:end + 5] + b"".join(records), client)

    # --- kube-proxy ---

    def listen(self, service):
        for port in service["spec"]["ports"]:
            address = service["spec"]["clusterIP"], port["port"]
            if address[0] != "None" and address not in self.listening:
                self.listening.add(address)
                spawn(self.accept, socket.create_server(address), service["metadata"], port["name"])

    def accept(self, listener, service, port):
        while True:
            client, _ = listener.accept()
            endpoints = self.endpoints(service["namespace"], service["name"])
            # Without ready pods, kube-proxy uses those that terminate and still serve.
            ready, serving = ([(endpoint["addresses"][0], ports[port]) for endpoint, ports in endpoints
                               if endpoint["conditions"][condition]] for condition in ("ready", "serving"))
            spawn(relay, client, ready or serving)


def relay(client, targets):
    with client:
        try:
            server = socket.create_connection(random.choice(targets), 3)
            server.settimeout(None)
        except (OSError, IndexError):
            server = None
        try:
            if not server:
                # The connection is accepted already. This reply stands for its refusal, and fails a TLS handshake.
                client.recv(65536)
                return client.sendall(b"-REFUSED by the service\r\n")
            with server:
                while True:
                    for source in select.select([client, server], [], [])[0]:
                        if not (data := source.recv(65536)):
                            return
                        (server if source is client else client).sendall(data)
        except OSError:
            pass
