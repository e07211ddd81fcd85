package test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestCluster installs, upgrades and scales a release with real nodes. The nodes get new addresses
// at each restart, and have host names of almost 200 bytes. Clients read and write meanwhile, and no
// request may fail.
func TestCluster(t *testing.T) {
	k := newKubernetes(t, strings.Repeat("release-", 6)+"long", strings.Repeat("n", 63))
	mustApply := func(step, values string) {
		t.Helper()
		began := time.Now()
		if err := k.helm(quickValues + values); err != nil {
			t.Fatalf("%s: %v", step, err)
		}
		t.Logf("%s: %v", step, time.Since(began).Round(100*time.Millisecond))
		k.expectHealthy(step)
	}
	const firstArgs, changedArgs = "\nextraArgs: [--stop-delay=500ms]", "\nextraArgs: [--stop-delay=500ms, --pprof]"
	mustApply("install", "replicas: 3"+firstArgs)
	k.flotilla("put", "key", "value")
	for _, command := range []string{"create", "verify"} {
		if out, err := k.pod(0).exec(t.Context(), "/usr/bin/flotilla", "backup", command, "/var/lib/flotilla/backups"); err != nil {
			t.Errorf("backup %s in a pod: %v: %s", command, err, out)
		}
	}
	load := k.startLoad()
	mustApply("restart all nodes", "replicas: 3"+changedArgs)
	mustApply("scale up", "replicas: 5"+changedArgs)
	if err := k.helm(quickValues + "replicas: 1\ncopies: 1" + changedArgs); err == nil || !strings.Contains(err.Error(), "a group needs 3") {
		t.Errorf("scaling to fewer nodes than copies: got error %v, want a refusal", err)
	}
	k.expectHealthy("the refusal")
	mustApply("scale down and change the nodes", "replicas: 3"+firstArgs)
	mustApply("scale up to a volume of a removed node", "replicas: 4"+firstArgs)
	// Scale down with kubectl, which bypasses the chart's drain job.
	k.deletePod(3)
	mustApply("repair what kubectl has scaled down", "replicas: 3"+firstArgs)
	load.stop()

	for _, p := range k.allPods() {
		p.stopProbes()
		p.cmd.Process.Kill()
		<-p.exited
	}
	began := time.Now()
	for i := range 3 {
		k.startPod(i)
	}
	for i := range 3 {
		k.waitReady(i)
	}
	t.Logf("power loss: %v", time.Since(began).Round(100*time.Millisecond))
	k.expectHealthy("the power loss")
	if got := k.flotilla("get", "key"); got != "value" {
		t.Errorf("the key has the value %q, want \"value\"", got)
	}
}

// TestClusterWithTLS checks that nodes that use TLS find each other by name after all their
// addresses have changed.
func TestClusterWithTLS(t *testing.T) {
	k := newKubernetes(t, "flotilla", "default")
	k.writeSecrets()
	if err := k.helm(quickValues + "secrets: [tls, gossip]\nextraArgs: [--stop-delay=500ms]"); err != nil {
		t.Fatal(err)
	}
	k.flotilla("put", "key", "value")
	load := k.startLoad()
	if err := k.helm(quickValues + "secrets: [tls, gossip]\nextraArgs: [--stop-delay=500ms, --pprof]"); err != nil {
		t.Fatal(err)
	}
	k.expectHealthy("the restart of all nodes")
	load.stop()
	if got := k.flotilla("get", "key"); got != "value" {
		t.Errorf("the key has the value %q, want \"value\"", got)
	}
}

// TestArgoCD imitates Argo CD. It renders the chart without looking at the Kubernetes cluster, and
// always as revision 1. It runs the drain job before it applies the objects, even at the first
// installation.
func TestArgoCD(t *testing.T) {
	k := newKubernetes(t, "flotilla", "data")
	drain := func(values string) error {
		t.Helper()
		o := mustRender(t, release{name: "flotilla", namespace: "data", values: quickValues + values})
		if hook := o.drain.Annotations["argocd.argoproj.io/hook"]; hook != "PreSync" {
			t.Fatalf("the drain job has the hook %q, want PreSync", hook)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		return k.runJob(ctx, o.drain)
	}
	if err := drain("replicas: 4"); err != nil {
		t.Fatalf("before the first installation: %v", err)
	}
	if err := k.helm(quickValues + "replicas: 4"); err != nil {
		t.Fatal(err)
	}
	k.expectHealthy("the installation")
	if err := drain("replicas: 4"); err != nil {
		t.Errorf("a sync that removes no node: %v", err)
	}
	if err := drain("replicas: 3"); err != nil {
		t.Errorf("a sync that removes a node: %v", err)
	}
	if nodes := k.flotilla("node", "list", "-o", "json"); !strings.Contains(nodes, `"draining"`) {
		t.Errorf("the node to be removed is not drained: %s", nodes)
	}
	// Kill all nodes, so that the cluster does not respond.
	for _, p := range k.allPods() {
		p.stopProbes()
		p.cmd.Process.Kill()
		<-p.exited
	}
	if err := drain("replicas: 4"); err != nil {
		t.Errorf("a sync that is to repair the cluster: %v", err)
	}
	if err := drain("replicas: 3"); err == nil {
		t.Error("the drain job succeeded though the cluster does not respond, want a failure")
	}
}

// quickValues holds values that speed up the tests.
const quickValues = "shards: 64\n"

// flotilla runs a command against the cluster and returns its output.
func (k *kubernetes) flotilla(args ...string) string {
	k.t.Helper()
	ctx, cancel := context.WithTimeout(k.t.Context(), wait.Deadline)
	defer cancel()
	cmd := exec.CommandContext(ctx, k.kubelet.program, append(args, "--server", k.objects.clients.Name+":7000")...)
	cmd.Env = k.clientEnv()
	out, err := cmd.CombinedOutput()
	if err != nil {
		k.t.Fatalf("flotilla %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

// expectHealthy waits until the cluster reports no problems and its nodes match the pods of the
// StatefulSet. A failure names the step that the test has just completed.
func (k *kubernetes) expectHealthy(step string) {
	k.t.Helper()
	wait.NoError(k.t, func() error {
		k.flotilla("status", "--check", "--wait", "100s")
		if mismatch := k.nodeMismatch(); mismatch != "" {
			return fmt.Errorf("%s: %s", step, mismatch)
		}
		return nil
	})
}

// nodeMismatch describes how the cluster's nodes differ from the pods, or returns "".
func (k *kubernetes) nodeMismatch() string {
	var nodes []struct {
		Name, State, Zone string
		Replicas          int
	}
	text := k.flotilla("node", "list", "-o", "json")
	if err := json.Unmarshal([]byte(text), &nodes); err != nil {
		return err.Error()
	}
	var got, want []string
	for _, n := range nodes {
		if n.State != "removed" {
			got = append(got, fmt.Sprintf("%s %s %s replicas: %v", n.Name, n.State, n.Zone, n.Replicas > 0))
		}
	}
	for _, p := range k.allPods() {
		want = append(want, fmt.Sprintf("%s up zone-%s replicas: true", p.name, p.name[len(p.name)-1:]))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		return fmt.Sprintf("the cluster has the nodes %q, want %q", got, want)
	}
	return ""
}

// load is a running "flotilla bench".
type load struct {
	t      *testing.T
	cmd    *exec.Cmd
	stdout bytes.Buffer
	stderr bytes.Buffer
}

func (k *kubernetes) startLoad() *load {
	l := &load{t: k.t}
	l.cmd = exec.Command(k.kubelet.program, "bench", "--duration", "10m", "--rate", "100", "--clients", "8", "--keys", "1000", "-o", "json",
		"--server", k.objects.clients.Name+":7000")
	l.cmd.Env = k.clientEnv()
	l.cmd.Stdout = &l.stdout
	l.cmd.Stderr = &l.stderr
	if err := l.cmd.Start(); err != nil {
		k.t.Fatal(err)
	}
	k.t.Cleanup(func() { l.cmd.Process.Kill() })
	return l
}

// stop ends the load, and fails the test if a request has failed.
func (l *load) stop() {
	l.t.Helper()
	l.cmd.Process.Signal(syscall.SIGINT)
	if err := l.cmd.Wait(); err != nil {
		l.t.Fatalf("bench: %v: %s", err, &l.stderr)
	}
	var result struct {
		Ops, Failed int
		MaxUs       int64 `json:"max_us"`
	}
	if err := json.Unmarshal(l.stdout.Bytes(), &result); err != nil {
		l.t.Fatal(err)
	}
	l.t.Logf("%d requests, the longest took %v", result.Ops, time.Duration(result.MaxUs)*time.Microsecond)
	if result.Failed > 0 || result.Ops == 0 {
		l.t.Errorf("%d of %d requests failed: %s", result.Failed, result.Ops, l.stderr.String()[max(0, l.stderr.Len()-2000):])
	}
}
