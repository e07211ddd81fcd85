//go:build long

package machine

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestLongManyKeysExpireTogether checks that removal does not delay writers. With one iterator for
// each entry, removing the keys took fifteen times as long as writing them.
func TestLongManyKeysExpireTogether(t *testing.T) {
	r := newPebbleRig(t)
	r.born(t, epoch, 1)
	const atOnce, keys = 1000, 300_000
	began := time.Now()
	for first := 0; first < keys; first += atOnce {
		e := entry{stamp: epoch}
		for i := range atOnce {
			o := put(fmt.Sprint("k", first+i), "v")
			o.TTL = 60_000
			e.commands = append(e.commands, EncodeCommand(plain(0, o)))
		}
		r.apply(t, e)
	}
	made := time.Since(began)
	began = time.Now()
	for stamp := epoch + 60_100; r.machine.due <= stamp; {
		r.one(t, stamp, TimeOnly{})
	}
	if gone := time.Since(began); gone > 5*made {
		t.Errorf("%d keys were written in %v and expired in %v", keys, made, gone)
	}
}

// TestLongManySessionsEndTogether checks that this does not delay readers. With one range deletion
// for each session, ending them took fifteen times as long as creating them.
func TestLongManySessionsEndTogether(t *testing.T) {
	const many = 1 << 18
	r := newPebbleRig(t)
	r.born(t, epoch, 1)
	const atOnce = 1024
	began := time.Now()
	for first := 1; first < many; first += atOnce {
		e := entry{stamp: epoch}
		for i := range atOnce {
			e.commands = append(e.commands, EncodeCommand(numbered(0, SessionID{Client: uint64(first + i), Birth: epoch}, 1, 1, put("k", "v"))))
		}
		r.apply(t, e)
	}
	made := time.Since(began)
	began = time.Now()
	for stamp := epoch + sessionLife.Milliseconds(); r.machine.kept.sessions > 0; {
		r.one(t, stamp, TimeOnly{})
		r.view(t, func(view *statestore.View) error {
			v := shardView{view: snapshotView{view}, inc: r.machine.shards[0].Incarnation, time: stamp}
			_, _, err := v.scan(Span{Limit: 10})
			return err
		})
	}
	if ended := time.Since(began); ended > 5*made {
		t.Errorf("%d sessions were made in %v and ended in %v", many, made, ended)
	}
}
