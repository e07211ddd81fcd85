package client

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A mirror never shows half of a transaction, even if the stream breaks or the other half is lost.
func TestAMirrorHoldsBackHalfATransaction(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, messages := newFakeCluster(t, 1), make(chan *flotillav1.WatchResponse)
		defer close(messages)
		c := f.client(Options{})
		shardMap, err := c.WaitMap(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		shard := uint64(shardmap.Shard([]byte("{m}"), len(shardMap.Shards)))
		relay := func(_ *flotillav1.WatchRequest, stream watchSender) {
			for p := <-messages; p != nil; p = <-messages {
				_ = stream.Send(p)
			}
		}
		f.scriptWatches(func(q *flotillav1.WatchRequest, stream watchSender) {
			sendParts(stream, watchPart(partBegin, shard, 0, 1), watchPart(partStateEnd, shard, 0, 1, 1))
			relay(q, stream)
		}, relay, relay)
		m, err := c.Mirror(t.Context(), "{m}")
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		const lag = time.Hour
		began := time.Now()
		// sendAndCheck sends a message to the watch, and checks which version of the key the mirror shows afterwards.
		// unfinished says that the message ends in the middle of a transaction. Sending nil on the channel messages
		// breaks the stream. The numbers given to watchPart are After, Version, and the versions of the events.
		sendAndCheck := func(wantVersion uint64, unfinished bool, parts ...*flotillav1.WatchPart) {
			t.Helper()
			messages <- &flotillav1.WatchResponse{Parts: parts, Unfinished: unfinished, LagMs: uint32(lag.Milliseconds())}
			time.Sleep(time.Second)
			if got := string(m.Items()[0].Value); got != fmt.Sprint(wantVersion) || m.Err() != nil {
				t.Fatalf("the mirror has version %s, want %d: %v", got, wantVersion, m.Err())
			}
		}
		sendAndCheck(1, true /* unfinished */, watchPart(partChanges, shard, 1, 2, 2))
		sendAndCheck(3, false /* unfinished */, watchPart(partChanges, shard, 2, 3, 3))
		sendAndCheck(3, true /* unfinished */, watchPart(partChanges, shard, 3, 4, 4))
		messages <- nil
		sendAndCheck(3, true /* unfinished */, watchPart(partBegin, shard, 0, 4))
		sendAndCheck(4, false /* unfinished */)
		sendAndCheck(4, false /* unfinished */, watchPart(partChanges, shard, 4, 5, 5), watchPart(partCompacted, shard, 0, 6))
		messages <- nil
		sendAndCheck(7, false /* unfinished */, watchPart(partBegin, shard, 0, 7), watchPart(partStateEnd, shard, 0, 7, 7))
		sendAndCheck(7, false /* unfinished */, watchPart(partChanges, shard, 7, 8))
		if age := m.Age(); age < time.Since(began) {
			t.Errorf("the age is %v, although the node lags by %v", age, lag)
		}
	})
}
