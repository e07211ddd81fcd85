package virtual

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
)

// stateFile returns the last path in a node's state directory that matches a pattern, or "" if there is none.
func (r *coldRows) stateFile(node int, pattern string) string {
	paths, _ := filepath.Glob(filepath.Join(r.Nodes[node].DataDir, "state", pattern)) // The patterns are valid.
	return slices.Max(append(paths, ""))
}

func (r *coldRows) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func flipByte(offset int64) func(path string) error {
	return func(path string) error { return bitrot.Bit{Path: path, Offset: offset, Mask: 1}.Flip() }
}

func (r *coldRows) stopAndDamageManifest(nodes ...int) {
	for _, node := range nodes {
		r.Stop(node)
	}
	for _, node := range nodes {
		r.must(flipByte(10)(r.stateFile(node, "pebble/MANIFEST-*")))
	}
}

// waitWhole waits until the nodes have no damaged replica, and the cluster is at rest.
func (r *coldRows) waitWhole(nodes ...int) {
	r.t.Helper()
	for _, node := range nodes {
		wait.For(r.t, "the copies", func() bool { return r.Metric(node, "flotilla_replicas_damaged") == 0 })
	}
	r.Settle()
}

func (r *coldRows) checkAllValues() {
	r.t.Helper()
	kv := r.Client()
	for _, key := range r.keys {
		r.checkValue(kv, key)
	}
}

// verify compares all replicas, which must be equal.
func (r *coldRows) verify() {
	r.t.Helper()
	result, err := verify.Run(r.t.Context(), verify.Options{RepairTimeout: verify.DefaultWait}, r.Conn(0))
	if err != nil || !result.IsIntact {
		r.t.Fatalf("verify returned %+v, %v", result, err)
	}
}

// enforceRights adds a user, and refuses all certificates without one.
func (r *coldRows) enforceRights(user, rules string) {
	r.t.Helper()
	setUser := &flotillav1.SetUser{Name: []byte(user), Rules: bytes.Fields([]byte(rules))}
	for _, request := range []*flotillav1.ChangeAccessRequest{
		{Confirm: true, Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: setUser}},
		{Confirm: true, Change: &flotillav1.ChangeAccessRequest_Enforce{Enforce: true}},
	} {
		_, err := flotillav1.NewAccessClient(r.Conn(0)).ChangeAccess(r.t.Context(), request)
		r.must(err)
	}
}

// wantRefusal checks that a node with a damaged state does not start, and leaves that state where it is.
func (r *coldRows) wantRefusal(node int, reason string) {
	r.t.Helper()
	tables := bitrot.Tables(r.Nodes[node].DataDir)
	if err := r.StartError(r.t, node); !strings.Contains(err.Error(), reason) || !strings.Contains(err.Error(), "cannot be opened") {
		r.t.Errorf("the node refuses to start with %q, want the damage and %q", err, reason)
	}
	if !slices.Equal(tables, bitrot.Tables(r.Nodes[node].DataDir)) || r.stateFile(node, "aside") != "" || r.stateFile(node, "UNREADABLE") != "" {
		r.t.Error("the node has changed its state directory")
	}
}

// TestANodeWhoseStateDoesNotOpenComesBack damages each kind of file that a start needs. The node must start, get whole
// replicas, and then be able to form a majority with one other node. The quick run has only two cases.
func TestANodeWhoseStateDoesNotOpenComesBack(t *testing.T) {
	t.Parallel()
	rename := func(name string) func(string) error {
		return func(path string) error { return os.Rename(path, filepath.Join(filepath.Dir(path), name)) }
	}
	for name, test := range map[string]struct {
		file   string
		damage func(path string) error
		// isCopied is false if the node can repair the file by itself.
		isCopied bool
	}{
		"manifest":              {"pebble/MANIFEST-*", flipByte(10), true},
		"empty manifest":        {"pebble/MANIFEST-*", func(path string) error { return os.Truncate(path, 0) }, true},
		"missing manifest":      {"pebble/MANIFEST-*", os.Remove, true},
		"missing marker":        {"pebble/marker.manifest.*", os.Remove, true},
		"malformed marker":      {"pebble/marker.manifest.*", rename("marker.manifest"), true},
		"missing format marker": {"pebble/marker.format-version.*", os.Remove, true},
		"renamed table":         {"pebble/*.sst", rename("999999.sst"), true},
		"missing store":         {"pebble", os.RemoveAll, true},
		"options":               {"pebble/OPTIONS-*", flipByte(0), false},
		"format":                {"FORMAT", flipByte(0), false},
	} {
		if !size.Choose(t, name == "missing store" || name == "format", true) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				const victim = 2
				r := newColdRows(t, c)
				tampered := tamperedCluster{Cluster: c, t: t}
				replica := tampered.replicaOf(victim, 2)
				c.Stop(victim)
				tampered.trimLog(victim, replica, 1)
				r.must(test.damage(r.stateFile(victim, test.file)))
				c.Start(victim)
				if isAside := r.stateFile(victim, "aside/1/*") != ""; isAside != test.isCopied {
					t.Errorf("the state is set aside: %v, want %v", isAside, test.isCopied)
				}
				c.WaitReady(victim)
				r.waitWhole(victim)
				wait.For(t, "the deletion of the old state", func() bool { return r.stateFile(victim, "aside") == "" })
				r.restart(victim)
				c.Kill(0)
				r.checkAllValues()
			})
		})
	}
}

// TestTwoNodesWithDamagedManifests needs the third node, which has no majority.
func TestTwoNodesWithDamagedManifests(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		r.stopAndDamageManifest(0, 1)
		c.Stop(2)
		r.wantRefusal(0, "no running node has a whole replica (groups: 1-3)")

		// A node that waits for its own copies is no reason for another one to set its state aside.
		c.Start(2)
		c.Start(0)
		c.Kill(2)
		c.Kill(0)
		c.Start(0)
		r.wantRefusal(1, "no running node has a whole replica")

		c.Start(2)
		c.Start(1)
		r.waitWhole(0, 1)
		r.checkAllValues()

		// At least the first copy of each group came from the only whole replica, so nothing has confirmed it.
		time.Sleep(time.Minute)
		if r.stateFile(0, "aside")+r.stateFile(1, "aside") == "" {
			t.Error("the old states were deleted before a comparison")
		}
		r.verify()
		wait.For(t, "the deletion of the old states", func() bool { return r.stateFile(0, "aside")+r.stateFile(1, "aside") == "" })
	})
}

// TestAStateIsCopiedAnewWithTLSAndUsers asks the other nodes before the damaged one can read its users.
func TestAStateIsCopiedAnewWithTLSAndUsers(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		ca := tlstest.NewCA(t, "ca")
		var files []tlstest.Files
		for range 3 {
			f := tlstest.FilesIn(t.TempDir())
			f.Write(t, ca.Node(t, c.Nodes[c.AddNode()].Host), ca)
			files = append(files, f)
		}
		asUser := func(name string) *tls.Config {
			return &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.User(t, name).TLS(t)}}
		}
		c.TLS = asUser("ops")
		c.Adjust = func(i int, o *node.Options) { o.TLS = tlsfiles.Paths(files[i]) }
		r := newColdRows(t, c)
		r.enforceRights("ops", "on ~* &* alldbs +@all")

		r.stopAndDamageManifest(0)
		c.Start(0)
		if r.stateFile(0, "aside/1/*") == "" {
			t.Fatal("the state is not set aside")
		}
		wantStrangerRefused := func(when string) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			if _, err := c.ClientWithTLS(asUser("stranger"), 0).Get(ctx, r.keys[0]); err == nil {
				t.Errorf("a certificate without a user can read %s", when)
			}
		}
		wantStrangerRefused("during the copy")
		c.WaitReady(0)
		r.waitWhole(0)
		wait.For(t, "the deletion of the old state", func() bool { return r.stateFile(0, "aside") == "" })
		c.Kill(1)
		r.checkAllValues()
		wantStrangerRefused("after the copy")
	})
}

// TestALaggingReplicaCannotReplaceAState has a whole replica that lacks entries which the damaged node's log has dropped.
// Only the damaged states have these writes.
func TestALaggingReplicaCannotReplaceAState(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		tampered := tamperedCluster{Cluster: c, t: t}
		_, group := c.Locate(r.keys[0])
		replica := tampered.replicaOf(0, group)
		c.Stop(2)
		_, err := c.Client(0).Put(t.Context(), r.keys[0], coldValue(r.keys[0]))
		r.must(err)
		c.Settle()
		report, err := c.ClusterClient(0).GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{ReplicaOf: group})
		r.must(err)
		c.Stop(0)
		c.Stop(1)
		tampered.trimLog(0, replica, raft.Index(report.Replica.Applied))
		r.must(flipByte(10)(r.stateFile(0, "pebble/MANIFEST-*")))
		c.Start(2)
		r.wantRefusal(0, fmt.Sprintf("no running node has a whole replica (groups: %d)", group))
	})
}

// TestAStateThatIsNotMountedIsNotCopiedAnew leaves an empty directory in the place of a state.
func TestAStateThatIsNotMountedIsNotCopiedAnew(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		tampered := tamperedCluster{Cluster: c, t: t}
		replica := tampered.replicaOf(0, 2)
		c.Stop(0)
		tampered.trimLog(0, replica, 1)
		state, volume := filepath.Join(c.Nodes[0].DataDir, "state"), filepath.Join(t.TempDir(), "volume")
		r.must(os.Rename(state, volume))
		r.must(os.Mkdir(state, 0o700))
		// The second start finds the empty store that the first one has left.
		for range 2 {
			r.wantRefusal(0, "check the mounts")
		}
		r.must(os.RemoveAll(state))
		r.must(os.Rename(volume, state))
		c.Start(0)
		c.WaitReady(0)
	})
}

func TestANodeWithoutItsVotesKeepsItsDamagedState(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		r.stopAndDamageManifest(0)
		for _, name := range []string{"evidence", "votes"} {
			r.must(os.Truncate(filepath.Join(c.Nodes[0].DataDir, "log", name), 0))
		}
		r.wantRefusal(0, "the log is damaged too")
	})
}
