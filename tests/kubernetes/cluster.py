"""A real kube-apiserver without nodes, and a stand-in for the kubelet that runs a pod as a local process."""

import base64
import http.client
import json
import os
import re
import secrets
import subprocess
import time
from collections import namedtuple
from contextlib import ExitStack, closing, suppress

from benches.harness.servers import free_port

CLUSTER_REGION = "eu-west-1"

Response = namedtuple("Response", "status request_id text")


def wait_until(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(ConnectionError):
            if condition():
                return
        time.sleep(0.2)
    raise TimeoutError(f"waited {seconds} s for {what}")


def request(host, port, path, body=None, headers=None):
    """Sends a GET, or a POST if there is a body."""
    with closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers or {})
        response = connection.getresponse()
        return Response(response.status, response.getheader("x-request-id"), response.read().decode())


class Cluster(ExitStack):
    """A cluster whose processes listen on loopback addresses, and get none of the user's settings and credentials."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}

    def spawn(self, name, command, variables=None):
        with (self.folder / f"{name}.log").open("wb") as log:
            environment = self.environment | (variables or {})
            process = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def start(self):
        etcd, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.spawn(
            "etcd",
            [
                "etcd",
                f"--listen-client-urls={etcd}",
                f"--advertise-client-urls={etcd}",
                f"--listen-peer-urls={peer}",
                f"--initial-advertise-peer-urls={peer}",
                f"--initial-cluster=default={peer}",
            ],
        )
        port, token = free_port(), secrets.token_hex()
        (self.folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", self.folder / "accounts.key"], check=True)
        self.spawn(
            "kube-apiserver",
            [
                "kube-apiserver",
                f"--etcd-servers={etcd}",
                "--bind-address=127.0.0.1",
                f"--secure-port={port}",
                "--advertise-address=127.0.0.1",
                # The reconciler refuses to publish a loopback address.
                "--endpoint-reconciler-type=none",
                "--cert-dir=.",
                "--token-auth-file=tokens.csv",
                "--authorization-mode=RBAC",
                "--service-account-issuer=https://127.0.0.1",
                "--service-account-key-file=accounts.key",
                "--service-account-signing-key-file=accounts.key",
                "--service-cluster-ip-range=10.0.0.0/24",
            ],
        )
        server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": "apiserver.crt"}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "leat"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        wait_until("kube-apiserver", lambda: self.try_kubectl("get", "--raw=/readyz").returncode == 0)

    def try_kubectl(self, *arguments, stdin=""):
        command = ["kubectl", f"--kubeconfig={self.folder}/kubeconfig", "--warnings-as-errors", *arguments]
        return subprocess.run(
            command, input=stdin, env=self.environment, capture_output=True, text=True, timeout=60, check=False
        )

    def kubectl(self, *arguments, stdin=""):
        result = self.try_kubectl(*arguments, "--output=json", stdin=stdin)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def secret(self, name):
        data = self.kubectl("get", "secret", name)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}


class Pod:
    """Runs the container of an admitted pod, with its variables and mounts, at a loopback address."""

    def __init__(self, cluster, leat, pod, address):
        self.cluster, self.address = cluster, address
        self.name, self.spec = pod["metadata"]["name"], pod["spec"]
        (self.container,) = self.spec["containers"]
        assert "command" not in self.container, "the image's entry point is the program"
        self.variables = self.resolve_variables()
        arguments = [self.localize(argument) for argument in self.container["args"]]
        self.mount_secrets()
        # The request ids of the appends that this pod has acknowledged.
        self.append_ids = []
        self.process = cluster.spawn(self.name, [leat, *arguments], self.variables)

    def resolve_variables(self):
        variables = {}
        for source in self.container["envFrom"]:
            if "configMapRef" in source:
                variables |= self.cluster.kubectl("get", "configmap", source["configMapRef"]["name"])["data"]
            else:
                variables |= self.cluster.secret(source["secretRef"]["name"])
        own = {variable["name"]: self.value_of(variable) for variable in self.container.get("env", [])}
        # EKS adds the region of the cluster to the `env` of a container that has none there.
        return variables | {"AWS_REGION": CLUSTER_REGION} | own

    def value_of(self, variable):
        source = variable.get("valueFrom", {})
        if reference := source.get("configMapKeyRef"):
            return self.cluster.kubectl("get", "configmap", reference["name"])["data"][reference["key"]]
        return variable.get("value") or {"status.podIP": self.address}[source["fieldRef"]["fieldPath"]]

    def localize(self, argument):
        """Expands variables as the kubelet does. The pods share one network and one file system here, so a wildcard
        address becomes that of the pod, and each mount gets a folder of its own.
        """
        argument = re.sub(r"\$\((\w+)\)", lambda name: self.variables[name[1]], argument)
        argument = argument.replace("=0.0.0.0:", f"={self.address}:").replace("=[::]:", f"=[{self.address}]:")
        for mount in self.container.get("volumeMounts", []):
            argument = argument.replace(f"={mount['mountPath']}/", f"={self.mount_folder(mount)}/")
        return argument

    def mount_folder(self, mount):
        return self.cluster.folder / self.name / mount["name"]

    def mount_secrets(self):
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            folder = self.mount_folder(mount)
            folder.mkdir(parents=True)
            for key, value in self.cluster.secret(volumes[mount["name"]]["secret"]["secretName"]).items():
                (folder / key).write_text(value)

    def log(self):
        return (self.cluster.folder / f"{self.name}.log").read_text()

    def request(self, port_name, path, body=None, headers=None):
        assert self.process.poll() is None, f"{self.name} has ended: {self.log()}"
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        return request(self.address, ports[port_name], path, body, headers)

    def passes(self, probe):
        action = self.container[probe]["httpGet"]
        return self.request(action["port"], action["path"]).status == 200

    def stop(self):
        """Pauses, sends SIGTERM, and returns the exit code. Fails where the kubelet would send SIGKILL."""
        pause = self.container["lifecycle"]["preStop"]["sleep"]["seconds"]
        time.sleep(pause)
        self.process.terminate()
        return self.process.wait(self.spec["terminationGracePeriodSeconds"] - pause)
