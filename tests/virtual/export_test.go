package virtual

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/exporter"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// countingConn calls onCount when an export begins to compare key counts.
type countingConn struct {
	net.Conn
	onCount func()
}

func (c countingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("keyspace")) {
		c.onCount()
	}
	return c.Conn.Write(p)
}

// startExport starts an export, which calls onCount the first time that it compares key counts.
func (r *regions) startExport(target *redistest.Server, onCount func()) *job {
	onCount = sync.OnceFunc(onCount)
	connect := func(_ context.Context, network, addr string) (net.Conn, error) {
		conn, err := net.Dial(network, addr)
		return countingConn{conn, onCount}, err
	}
	e := &exporter.Export{Repository: r.repo(), Redis: remote.Server{Addr: target.Addr, Connect: connect}, Logf: r.t.Logf,
		TempDir:    r.t.TempDir(),
		BeginStage: func(string) (backup.Progress, func()) { return nil, func() {} },
	}
	return startJob(r.t, func(ctx context.Context) error {
		_, err := e.Run(ctx)
		return err
	})
}

// TestAnExportNoticesAnUndoneFreeze undoes a freeze after an export has sent its last key. The export must still get
// the later writes, even if no archive record shows the cluster serving in between.
func TestAnExportNoticesAnUndoneFreeze(t *testing.T) {
	for _, servingTime := range []time.Duration{0, 3 * time.Second} {
		t.Run(servingTime.String(), func(t *testing.T) {
			server := redistest.Start(t)
			inRegions(t, 1 /* nodes */, func(r *regions) {
				t, ctx, primary := r.t, r.t.Context(), backupNodes{r.primary}
				r.startArchive(r.primary)
				countingBegan, thawed := make(chan struct{}), make(chan struct{})
				export := r.startExport(server, func() { close(countingBegan); <-thawed })
				mustSucceed(t, standby.Freeze(ctx, primary))
				<-countingBegan
				mustSucceed(t, standby.Thaw(ctx, primary, standby.ThawOptions{}))
				mustRunCommand(t, r.primary.Client(), "SET", "later", "v")
				close(thawed)
				time.Sleep(servingTime)
				mustSucceed(t, standby.Freeze(ctx, primary))
				mustSucceed(t, export.wait())
				if keys := server.Do(t, "KEYS", "*"); keys != "*1\r\n$5\r\nlater\r\n" {
					t.Errorf("the server has the keys %q, want only the key \"later\"", keys)
				}
			})
		})
	}
}

// TestAnExportKeepsTheKeysOfOthers checks that a rerun export does not delete keys that other clients have written to
// the target.
func TestAnExportKeepsTheKeysOfOthers(t *testing.T) {
	server := redistest.Start(t)
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t := r.t
		r.startArchive(r.primary)
		export := r.startExport(server, func() {})
		time.Sleep(time.Second)
		export.stop()
		server.Do(t, "SET", "other", "v")
		mustSucceed(t, standby.Freeze(t.Context(), backupNodes{r.primary}))
		if err := r.startExport(server, func() {}).wait(); err == nil || server.Do(t, "EXISTS", "other") != ":1\r\n" {
			t.Errorf("the export ended with %v, want an error and the other client's key kept", err)
		}
	})
}

// TestAnExportNamesAllThatTheServerCannotStore checks that an export reports every key that the target cannot store,
// and then changes nothing.
func TestAnExportNamesAllThatTheServerCannotStore(t *testing.T) {
	server := redistest.Start(t, "--databases", "2", "--proto-max-bulk-len", "1mb")
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, kv := r.t, r.primary.Client()
		mustRunCommand(t, kv, "MSET", "a", 1, "b", 2, "c", 3, "d", 4)
		mustRunCommand(t, kv, "SETBIT", "large", 9<<20, 1)
		mustRunCommand(t, kv.Database(2), "SET", "far", "v")
		_, createErr := virtual.Call(t.Context(), virtual.Etcd{Cluster: kv, Name: "a"}, store.Create, new(store.Creation))
		mustSucceed(t, createErr)
		r.startArchive(r.primary)
		err := fmt.Sprint(r.startExport(server, func() {}).wait())
		if !strings.Contains(err, `"large" has more than`) || !strings.Contains(err, `"far" is in database 2`) ||
			!strings.Contains(err, "is a virtual etcd") || server.Do(t, "DBSIZE") != ":0\r\n" {
			t.Errorf("the server has %q keys, and the export ended with %s; want no keys, and an error that names the three problem keys", server.Do(t, "DBSIZE"), err)
		}
	})
}

// TestAFreezeIsNotUndoneAfterAnExport checks that a freeze cannot be undone after an export, unless the operator
// accepts the loss. The next freeze can be undone as usual.
func TestAFreezeIsNotUndoneAfterAnExport(t *testing.T) {
	for name, key := range map[string][]byte{"directly": nil, "through the archive": locationKey} {
		t.Run(name, func(t *testing.T) {
			server := redistest.Start(t)
			inRegions(t, 1 /* nodes */, func(r *regions) {
				r.key = key
				r.startFollowing()
				r.freeze()
				mustSucceed(r.t, r.startExport(server, func() {}).wait())
				for range 2 {
					failsWith(r.t, r.undoFreeze(standby.ThawOptions{}), "an export of this cluster has finished")
				}
				failsWith(r.t, r.takeOver(false /* acceptLoss */).wait(), "was exported")
				mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{AcceptLoss: true}))
				r.waitCaughtUp()
				r.freeze()
				mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{}))
			})
		})
	}
}

// TestATakeOverEndsAnExport checks that an export reports no success once the standby has the newer data.
func TestATakeOverEndsAnExport(t *testing.T) {
	server := redistest.Start(t)
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.startFollowing()
		export := r.startExport(server, func() {})
		r.waitCaughtUp()
		mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
		failsWith(r.t, export.wait(), "empty the Redis server, and export again")

		mustRunCommand(r.t, r.standby.Client(), "SET", "later", "v")
		server.Do(r.t, "FLUSHALL")
		r.startArchive(r.standby)
		export = r.startExport(server, func() {})
		mustSucceed(r.t, standby.Freeze(r.t.Context(), backupNodes{r.standby}))
		if err := export.wait(); err != nil || server.Do(r.t, "EXISTS", "later") != ":1\r\n" {
			r.t.Errorf("the next export ended with %v, want it to copy the key of the new primary", err)
		}
	})
}
