package peer_test

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/raft/peer"
)

// A replicated log with three peers. The leader accepts the commands, and all
// peers apply them in the same order.
func Example() {
	var net network
	var logs [3]chan peer.ApplyMsg
	ends := []peer.ClientEnd{connection{&net, 0}, connection{&net, 1}, connection{&net, 2}}
	for me := range logs {
		logs[me] = make(chan peer.ApplyMsg)
		rf := peer.Make(ends, me, discardPersister{}, logs[me])
		defer rf.Kill()
		net.join(me, rf)
	}
	// await reads a peer's applyCh until it delivers the given word. It returns
	// false after the timeout.
	await := func(me int, word string, timeout time.Duration) bool {
		for timeout := time.After(timeout); ; {
			select {
			case m := <-logs[me]:
				if string(m.Command) == word {
					fmt.Printf("peer %d applies %s\n", me, word)
					return true
				}
			case <-timeout:
				return false
			}
		}
	}
	for _, word := range []string{"one", "log"} {
		// There may be no leader yet, or the leader may lose its leadership
		// before it has replicated the command. Try again.
		for !net.start(word) || !await(0, word, 2*time.Second) {
			time.Sleep(10 * time.Millisecond)
		}
		await(1, word, time.Minute)
		await(2, word, time.Minute)
	}
	// Output:
	// peer 0 applies one
	// peer 1 applies one
	// peer 2 applies one
	// peer 0 applies log
	// peer 1 applies log
	// peer 2 applies log
}
