package virtual

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestTheCheckFindsWhatAStaleFetchHasMissed changes a key while the replicas in the reader's zone hear nothing from their
// leaders. The read must need a second attempt, and return what a read at the leader returns.
func TestTheCheckFindsWhatAStaleFetchHasMissed(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newTripLab(t, c, 16, 0 /* local */)
		c.SetDelay(time.Millisecond)
		for i, row := range []struct{ before, change string }{
			{"SET $a old", "SET $a new"},
			{"SET $a old", "DEL $a"},
			{"SET $a old", "DEL $a; SET $a new"},
			{"DEL $a", "SET $a new"},
			{"SET $a old", "MSET $a new $b new"},
			{"SET $a old", "PEXPIRE $a 1"},
			{"SET $a old", "EXPIRE $a 600"},
			{"SET $a old", "FLUSHDB"},
			{"SET $a old", "RENAME $a $b"},
			{"HSET $a f old", "HDEL $a f"},
			{"SETRANGE $a 300000 old", "SETRANGE $a 0 new"},
		} {
			l.row, l.a, l.b = row.change, fmt.Sprint(i, l.tags[0]), fmt.Sprint(i, l.tags[1])
			l.send(row.before)
			reader := c.ClientInZone(c.Nodes[1].Zone)
			read := func(txn *client.Txn) (value []byte, version uint64) {
				results := required(txn.Then(client.GetOp(l.a), client.GetOp(l.b)).Commit(l.ctx))(l).Results
				return results[0].Item.Value, results[0].Item.Version
			}
			for range 3 { // These find the leaders, open the connections, and get a read index for the replicas.
				time.Sleep(3 * time.Second)
				read(reader.Txn().Independently()) // The key may hold a hash.
			}
			c.Net.SetDelay(c.Nodes[0].Host, c.Nodes[1].Host, 400*time.Millisecond)
			l.send(row.change)
			requestsBefore := reader.Stats().Requests
			value, version := read(reader.Txn())
			if sent := reader.Stats().Requests - requestsBefore; sent < 8 {
				t.Errorf("%s: the read has sent %d requests, want two attempts of 4", row.change, sent)
			}
			want := required(l.kv.Txn().Then(client.GetOp(l.a)).Commit(l.ctx))(l).Results[0].Item
			if string(value) != string(want.Value) || version != want.Version {
				t.Errorf("%s: read %.20q with version %d, want %.20q with %d", row.change, value, version, want.Value, want.Version)
			}
			c.SetDelay(time.Millisecond)
		}
	})
}
