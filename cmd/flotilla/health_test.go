package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// statusCheck runs status --check, and verifies that its exit code matches its output.
func (c testCluster) statusCheck() (result inspectcmd.StatusCheckJSON) {
	c.t.Helper()
	var out strings.Builder
	code := c.run(c.t.Context(), "status --check -o json", nil, &out)
	if err := json.Unmarshal([]byte(out.String()), &result); err != nil || result.OK != (code == exitOK) || result.OK != (len(result.Problems) == 0) {
		c.t.Fatalf("status --check: exit %d, %s; want JSON that agrees with the exit code", code, &out)
	}
	return result
}

// pageState returns the initial state of the web page of the first running node.
func (c testCluster) pageState() (state struct {
	Health console.Health
	Nodes  map[uint64]console.Node
	Queue  console.Queue
}) {
	c.t.Helper()
	scheme := "http://"
	if c.TLS != nil {
		scheme = "https://"
	}
	response, err := c.HTTPClient(c.TLS).Get(scheme + c.HTTP(c.RunningNodes()[0]) + "/console/live")
	c.noError(err)
	defer response.Body.Close()
	for lines := bufio.NewReader(response.Body); ; {
		line, err := lines.ReadString('\n')
		c.noError(err)
		if data, ok := strings.CutPrefix(line, "data: "); ok {
			c.noError(json.Unmarshal([]byte(data), &state))
			return state
		}
	}
}

// awaitConcern waits until status, status --check, the web page and the metrics all report a concern.
func (c testCluster) awaitConcern(kind concern.Kind, level report.Level) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		time.Sleep(time.Second)
		concerns, page := c.statusCheck().Concerns, c.pageState().Health
		i := slices.IndexFunc(concerns, func(got report.Concern) bool { return got.Kind == kind && got.Level == level })
		isSame := func(a report.Concern, b console.Problem) bool { return a.Kind == b.Kind && string(a.Level) == b.Level }
		if i < 0 || !slices.EqualFunc(concerns, page.Problems, isSame) || page.Level != string(concerns[0].Level) {
			return fmt.Errorf("want the %s %s; --check has %v, and the page %v", level, kind, concerns, page)
		}
		if out := c.expect("status", exitOK, ""); !strings.Contains(out, fmt.Sprintf("%s: %.20s", level, concerns[i].Text)) {
			return fmt.Errorf("the status lacks %v: %s", concerns[i], out)
		}
		nodeIndex, series := c.RunningNodes()[0], "flotilla_groups_without_quorum"
		if kind != concern.NoQuorum {
			nodeIndex, series = c.Leader(1), fmt.Sprintf("flotilla_concerns{kind=%q}", kind)
		}
		if c.Metric(nodeIndex, series) <= 0 {
			return fmt.Errorf("%s is 0", series)
		}
		return nil
	})
}

// isOfCluster is false for a warning about free space, which depends on the disk of the machine that runs the test.
func isOfCluster(c report.Concern) bool { return c.Kind != concern.DiskSpaceLow }

// isCalm reports whether neither --check nor the page has a concern, other than a warning about free space.
func isCalm(concerns []report.Concern, page console.Health) bool {
	return !slices.ContainsFunc(concerns, isOfCluster) &&
		!slices.ContainsFunc(page.Problems, func(p console.Problem) bool { return p.Kind != concern.DiskSpaceLow }) &&
		(page.Level == "ok" || len(page.Problems) > 0)
}

// createInZones creates the cluster with one node for each of the given zones.
func (c testCluster) createInZones(shape cluster.Shape, zones ...string) {
	for _, zone := range zones {
		i := c.AddNode()
		c.Nodes[i].Zone = zone
	}
	c.Bootstrap(len(zones), shape)
}

func TestHealthOfCertificates(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		ca, clientFiles := tlstest.NewCA(t, "ca"), tlstest.FilesIn(t.TempDir())
		clientFiles.Write(t, ca.Client(t), ca)
		c.flags = fmt.Sprintf("--tls-ca=%s --tls-cert=%s --tls-key=%s", clientFiles.CA, clientFiles.Cert, clientFiles.Key)
		var files []tlstest.Files
		renew := func(i int, lifetime time.Duration) {
			template, err := x509.ParseCertificate(ca.Node(t, c.Nodes[i].Host).TLS(t).Certificate[0])
			c.noError(err)
			files[i].Write(t, ca.Issue(t, func(cert *x509.Certificate) {
				*cert = *template
				cert.NotAfter = time.Now().Add(lifetime)
			}), ca)
		}
		for range 3 {
			files = append(files, tlstest.FilesIn(t.TempDir()))
			renew(c.AddNode(), time.Hour)
		}
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		c.Adjust = func(i int, o *node.Options) { o.TLS = tlsfiles.Paths(files[i]) }
		c.Bootstrap(3, smallShape)
		// The page then needs no password.
		c.mustRun("access enforce --off")
		c.awaitConcern(concern.CertificateExpires, report.Warning)
		c.mustRun("status --check")

		tlstest.Replace(t, files[2].Key, []byte("no key"))
		c.awaitConcern(concern.CannotRestart, report.Problem)
		c.expect("node can-stop n3", exitFailed, "could not restart")
		renew(1, 15*time.Second)
		renew(2, 15*time.Second)
		c.mustRun("status --check --wait 5s")
		time.Sleep(15 * time.Second)
		c.expect("status --check", exitFailed, "(n2): its TLS certificate or CA expired")
		c.expect("node can-stop n1", exitFailed, "0 of 3 replicas would be left")
		renew(1, time.Hour)
		renew(2, time.Hour)
		c.mustRun("status --check --wait 1m")
	})
}

func TestHealthOfFailingNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Adjust = func(i int, o *node.Options) {
			if i == 2 {
				o.Clock = func() time.Time { return time.Now().Add(2 * time.Second) }
			}
		}
		c.createInZones(smallShape, "a", "b", "")
		c.awaitConcern(concern.ClockWrong, report.Warning)
		c.awaitConcern(concern.NoZone, report.Warning)
		c.expect("status", exitOK, "but perhaps not the loss of a zone")
		c.expect("node can-stop --zone a", exitFailed, "(n3) has no zone, so it counts as stopped")
		c.Kill(2)
		c.awaitConcern(concern.NodeDown, report.Problem)
		c.awaitConcern(concern.FewCopies, report.Problem)
		c.Kill(1)
		c.awaitConcern(concern.NoQuorum, report.Problem)
		c.expect("node can-stop n3", exitFailed, "there is no leader")
	})
}

// TestHealthWhileZonesArrive gives the nodes zones in a rolling restart. The status must warn that the loss of one zone
// would stop a group. That must neither block the restart nor make the cluster move data.
func TestHealthWhileZonesArrive(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 8, Groups: 5})
		for i, zone := range []string{"a", "a", "b", "c"} {
			c.restartAround(i, func() { c.Nodes[i].Zone = zone })
		}
		time.Sleep(10 * time.Second)
		c.awaitConcern(concern.WeakZone, report.Warning)
		c.expect("status --check", exitOK, "the loss of zone a would stop a group: give every node a zone")
	})
}

func TestRefusedCommandsAreNoConcern(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("user set default -set")
		for range 10 {
			c.expect("put key value", exitFailed, "NOPERM")
		}
		time.Sleep(15 * time.Second)
		if concerns, page := c.statusCheck().Concerns, c.pageState().Health; !isCalm(concerns, page) {
			t.Errorf("--check has %v and the page has %v, want no concern", concerns, page)
		}
	})
}

func TestStatusShowsTheStore(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put key value", "get key")
		var shown cli.StatusJSON
		c.noError(json.Unmarshal([]byte(c.expect("status -o json", exitOK, "compaction_debt_bytes")), &shown))
		if store := shown.Nodes[0].Store; store.KeyCacheHits+store.KeyCacheMisses == 0 {
			t.Errorf("got %+v, want some lookups in the cache", store)
		}
		if out := c.expect("status", exitOK, ""); strings.Contains(out, "compaction") {
			t.Errorf("the status of a healthy store mentions compactions: %s", out)
		}
	})
}

func TestZonesRestartOneByOne(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		zones := []string{"a", "b", "c"}
		c.createInZones(cluster.Shape{Shards: 4, Groups: 2}, "a", "b", "c", "a", "b")
		for _, args := range []string{"", "--zone=", "n1 --wait -1s"} {
			c.expect("node can-stop "+args, exitUsage, "--help")
		}
		c.expect("node can-stop n9 --wait 1h", exitFailed, "there is no node n9")
		c.expect("node can-stop --zone d", exitFailed, "no node is in zone d")
		c.expect("node can-stop --zone a n3 -o json", exitFailed, `"ok": false`)
		for i, zone := range zones {
			c.expect("node can-stop --wait 1m --zone "+zone, exitOK, "can stop")
			for n := i; n < len(c.Nodes); n += len(zones) {
				c.Stop(n)
			}
			c.mustRun("put a 1", "put b 1", "put c 1", "events")
			c.expect("node can-stop --wait 1s --zone "+zones[(i+1)%3], exitFailed, "is down")
			for n := i; n < len(c.Nodes); n += len(zones) {
				c.Start(n)
			}
		}
		c.Settle()

		const zoneLost = "WARNING: after this change, the cluster no longer survives the loss of any one zone\n"
		if out := c.expect("node drain n4 --dry-run", exitOK, ""); strings.Contains(out, "WARNING") {
			t.Errorf("got %s, want no warning, because zone a has another node", out)
		}
		c.expect("node drain n3 --dry-run", exitOK, zoneLost)
		c.expect("node drain n3 --wait", exitOK, zoneLost+"node ")
		c.expect("status", exitOK, "but not the loss of zone")
		c.expect("status --check --wait 1m", exitOK, "start or add one in another zone")
		c.expect("plan --what-if --add-nodes 1", exitOK, "may get no replicas: add --zone")
		if out := c.expect("plan --what-if --add-nodes 1 --zone c", exitOK, ""); strings.Contains(out, "add --zone") {
			t.Errorf("got %s, want no warning, because the new node has a zone", out)
		}
		c.expect("settings set replicas 1", exitOK, "survives 0 node failures instead of 1\nreplicas is 1")
	})
}

// fill writes the given number of keys, each with a value of 20 kB that cannot be compressed.
func (c testCluster) fill(keys int) {
	kv := c.Client(0)
	for i := range keys {
		key := fmt.Sprint("key", i)
		_, err := kv.Put(c.t.Context(), key, rowValue(key))
		c.noError(err)
	}
}

func TestHealthOfASlowMoveAndAStuckOne(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 2, Replicas: 1})
		c.mustRun("settings set copy-rate 64KiB", "settings set balancing off")
		c.fill(260)
		sourceGroup := c.Map().Shards[0].Group
		// The groups are 2 and 3, so this names the other one.
		targetGroup := 2 + (sourceGroup-1)%2
		c.mustRun(fmt.Sprint("shard move 0 ", targetGroup))
		c.expect("move wait --timeout 15s", exitFailed, "flotilla: copying 1 shard: ")
		if all := c.statusCheck().Concerns; slices.ContainsFunc(all, isOfCluster) {
			t.Errorf("got %v while the move makes progress, want no concerns", all)
		}
		if p := report.ProgressOf(c.Status()); p == nil || p.BytesPerS < 40<<10 || p.BytesPerS > 100<<10 || p.LeftMs < 10_000 || p.LeftMs > 60_000 {
			t.Errorf("got the progress %+v, want about 64 KiB/s and 25 s left", p)
		}
		c.Kill(c.Leader(sourceGroup))
		time.Sleep(time.Minute)
		c.awaitConcern(concern.Stalled, report.Warning)
		c.expect("status", exitOK, "nothing copied for")
		c.expect("move wait --timeout 5s", exitFailed, "makes no progress")
	})
}
