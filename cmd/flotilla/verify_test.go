package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// victimKey is the key that the tests damage. It is in shard 0.
const victimKey = "{row}5"

// rowValue returns an incompressible value that fills a block of an SSTable, so that a test can find it in the file.
func rowValue(key string) []byte { return bitrot.Value(key, 20_000) }

// createWithRows starts a cluster in which victimKey lies between other keys of its shard.
func (c testCluster) createWithRows(nodes int) {
	c.Bootstrap(nodes, smallShape)
	c.writeRows()
}

func (c testCluster) writeRows() {
	kv := c.Client()
	for i := range 10 {
		key := fmt.Sprint("{row}", i)
		if _, err := kv.Put(c.t.Context(), key, rowValue(key)); err != nil {
			c.t.Fatal(err)
		}
	}
	c.Settle()
}

// restartAround stops a node, calls whileStopped, and starts the node again. The restart also flushes the node's values
// into SSTables, where bitrot.Flip can find them.
func (c testCluster) restartAround(node int, whileStopped func()) {
	c.Stop(node)
	whileStopped()
	c.Start(node)
	c.WaitReady(node)
	c.Settle()
}

// flipBit makes victimKey unreadable on the nodes with these indexes.
func (c testCluster) flipBit(nodes ...int) {
	for _, node := range nodes {
		c.restartAround(node, func() {})
	}
	for _, node := range nodes {
		bitrot.Flip(c.t, c.Nodes[node].DataDir, rowValue(victimKey))
	}
}

// corruptValue gives victimKey a wrong value on one node, with valid checksums. The value differs for each node.
func (c testCluster) corruptValue(node int) {
	c.corruptRecords(node, 2 /* group */, rowValue(victimKey)[1000:1016])
}

// corruptRecords changes the records of a group that contain text, on one node.
func (c testCluster) corruptRecords(node int, group raft.GroupID, text []byte) {
	c.restartAround(node, func() {
		wrong := bytes.Clone(text)
		wrong[node]++
		bitrot.Edit(c.t, c.Nodes[node].DataDir, uint64(group), bitrot.Replacing(string(text), string(wrong)))
	})
}

func (c testCluster) noError(errs ...error) {
	c.t.Helper()
	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
}

// await repeats a command line until its output contains text. If wantPresent is false, it waits until the
// text is gone.
func (c testCluster) await(line, text string, wantPresent bool) (out string) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		if out = c.expect(line, exitOK, ""); strings.Contains(out, text) != wantPresent {
			time.Sleep(time.Second)
			return fmt.Errorf("%s prints %s; want %q to be present: %v", line, out, text, wantPresent)
		}
		return nil
	})
	return out
}

func (c testCluster) verifyJSON(flags string, code int) (result verify.Result) {
	c.t.Helper()
	out := c.expect("verify -o json "+flags, code, "{")
	c.noError(json.Unmarshal([]byte(out[strings.Index(out, "{"):]), &result))
	return result
}

func TestVerifySaysWhatWasRepairedAndWhatWasNotChecked(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		for _, flags := range []string{"--group 0", "--node=", "--wait -1s", "--parallel 0", "2", "--node 1 --node 2", "--group 1 --group 2",
			"--trust 1", "--group 2 --trust="} {
			c.expect("verify "+flags, exitUsage, "--help")
		}
		c.expect("verify --group 9", exitFailed, "no group 9")
		c.expect("verify --node nowhere", exitFailed, "nowhere")
		c.expect("status", exitOK, "last verified: not yet")
		c.expect("verify", exitOK, "no damage found")
		c.expect("status", exitOK, "last verified: 20")

		c.flipBit(1)
		name := c.Nodes[1].Name
		c.expect("verify --node "+name, exitFailed, fmt.Sprintf("\nrepaired: group 2 on node %d (%s): unreadable", c.ID(1), name))
		c.await("events", "damage-repaired", true /* wantPresent */)
		c.expect("status", exitOK, "1 finding of damage and 1 repair")
		c.awaitConcern(concern.DamageFound, report.Warning)
		if r := c.verifyJSON("--group 2", exitOK); r.Nodes != 3 || r.Groups != 1 {
			t.Errorf("with --group: got %+v, want 3 nodes and 1 group", r)
		}

		c.Kill(c.Leader(2))
		if r := c.verifyJSON("", exitFailed); r.IsIntact || r.Nodes != 2 || r.Groups != 2 || len(r.NotChecked) != 3 || len(r.Damage) > 0 {
			t.Errorf("with a dead node: got %+v, want 2 nodes, 2 groups, 3 skipped checks and no damage", r)
		}
	})
}

func TestLastVerifiedOutlastsChangesOfNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 3})
		verifyBefore := func(what string, change func()) {
			c.Settle()
			time.Sleep(10 * time.Second)
			began := time.Now().Add(-time.Second) // The time is derived from an age, so it is not exact.
			c.mustRun("verify")
			change()
			if got := time.UnixMilli(c.Status().Verification.VerifiedMs); got.Before(began) {
				t.Errorf("after %s: last verified at %v, want %v or later", what, got, began)
			}
		}
		verifyBefore("a join", func() {
			c.joinTwo()
			c.mustRun("move wait --balanced")
		})
		verifyBefore("a kill", func() { c.Kill((c.Leader(1) + 1) % len(c.Nodes)) })
	})
}

func TestTheBackgroundFindsADifferentReplica(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.mustRun("settings set verify-every 2s")
		c.await("status", "last verified: 20", true /* wantPresent */)
		c.expect("settings set verify-every off", exitOK, "verify-every is off")
		c.corruptValue(2)
		time.Sleep(6 * time.Second)
		c.expect("status", exitOK, "(verify-every is off)\n")
		c.mustRun("settings set verify-every 2s")
		if events := c.await("events", "damage-repaired", true /* wantPresent */); !strings.Contains(events, "replicas-differ") || strings.Contains(events, "{row}") {
			t.Errorf("got the events %s, want replicas-differ and no key names", events)
		}
		c.mustRun("settings set verify-every 7d", "verify")

		var files []string
		for node := range 3 {
			if c.Metric(node, "flotilla_replicas_differed") == 1 {
				files = append(files, filepath.Join(c.Nodes[node].DataDir, "differences"))
				c.restartAround(node, func() {})
			}
		}
		c.expect("status", exitOK, "replicas that differed")
		c.awaitConcern(concern.ReplicasDiffered, report.Warning)
		for _, file := range files {
			if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 || info.Size() == 0 {
				t.Errorf("%s: got %v, %v; want a non-empty file with mode 0600", file, info, err)
			}
			c.noError(os.Remove(file))
		}
		c.await("status", "replicas that differed", false /* wantPresent */)
	})
}

// followAdvice damages a cluster, checks that verify and status name the affected shards, and runs the commands that
// they advise. reason is a part of the expected reason for the loss, and shards is the expected text about the shards.
func followAdvice(t *testing.T, nodes int, reason, shards string, damage func(testCluster)) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(nodes)
		location := t.TempDir()
		c.mustRun("backup create " + location)
		damage(c)
		r := c.verifyJSON("", exitFailed)
		if r.IsIntact || len(r.Lost) != 1 || !strings.Contains(r.Lost[0].Reason, reason) || r.TookMs > time.Minute.Milliseconds() {
			t.Fatalf("got %+v, want one loss with the expected reason, within a minute", r)
		}
		c.expect("status --check", exitFailed, shards)
		c.awaitConcern(concern.BeyondRepair, report.Problem)
		c.mustRun("settings set verify-every 1m")
		c.await("events", "repair-impossible", true /* wantPresent */)
		newCluster := c.startAnother()
		for _, command := range r.Lost[0].Commands {
			c.expect("status", exitOK, command)
			target := c
			if strings.Contains(command, "NEW_CLUSTER") {
				target = newCluster // The new cluster has its own network.
			}
			target.mustRun(strings.NewReplacer("flotilla ", "", "LOCATION", location, "NEW_CLUSTER", newCluster.GRPC(0)).Replace(command))
		}
		if item, err := newCluster.Client().Get(t.Context(), victimKey); !bytes.Equal(item.Value, rowValue(victimKey)) {
			t.Errorf("the restored value is wrong: %v", err)
		}
	})
}

func TestTheAdviceRestoresASingleReplica(t *testing.T) {
	followAdvice(t, 1 /* nodes */, "only replica", "Shard 0 is affected", func(c testCluster) { c.flipBit(0) })
}

func TestTheAdviceLetsASingleReplicaContinue(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(1)
		c.flipBit(0)
		c.expect("verify", exitFailed, "`flotilla group recover 2 --from 1`")
		c.expect("get "+victimKey, exitFailed, "; see flotilla status\n")
		c.expect("group list", exitOK, "1:leader,0,damaged")
		c.awaitConcern(concern.DamageNotRepaired, report.Problem)
		c.expect("group recover 2 --from 1", exitFailed, "add --accept-loss")
		c.mustRun("group recover 2 --from 1 --accept-loss --wait -o json")
		c.await("group list", "damaged", false /* wantPresent */)
		c.expect("get "+victimKey, exitFailed, "no such key")
		c.mustRun("get {row}9", "verify")
	})
}

func TestARepairCountsIfACrashKeptItOutOfTheJournal(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.restartAround(0, func() {
			journal := `[{"number":1,"at":"2000-01-01T00:00:00Z","kind":"damage-found","here":true,"group":2,"text":"unreadable"}]`
			c.noError(os.WriteFile(filepath.Join(c.Nodes[0].DataDir, "findings"), []byte(journal), 0o600))
		})
		c.await("status", "1 finding of damage and 1 repair", true /* wantPresent */)
	})
}
