//go:build process && long

package crowds

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// peakMiB returns the most resident memory that any node has had. It fails if that is too much, or a node has died.
func (w *world) peakMiB(t *testing.T) (peak int) {
	for i := range w.Nodes {
		_, peakBytes := w.Process(i).Resident()
		if peakBytes == 0 || !w.IsRunning(i) {
			t.Fatalf("%s has died", w.Nodes[i].Name)
		}
		peak = max(peak, int(peakBytes>>20))
	}
	if peak > *memoryMiB {
		t.Errorf("a node had %d MiB", peak)
	}
	return peak
}

// watchSockets samples the nodes until the returned function is called. That function returns the most that the sockets
// of a node have held. It fails if a node and its sockets together have had too much.
func (w *world) watchSockets(t *testing.T) (stop func() (socketsMiB, togetherMiB int)) {
	ctx, cancel := context.WithCancel(w.ctx)
	var sockets, together int64
	var watching sync.WaitGroup
	watching.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			for i := range w.Nodes {
				bytes := w.Process(i).SocketBytes()
				resident, _ := w.Process(i).Resident()
				sockets = max(sockets, bytes)
				together = max(together, bytes+resident)
			}
			time.Sleep(min(max(10*time.Since(began), 100*time.Millisecond), time.Second)) // The nodes need the processors.
		}
	})
	return func() (socketsMiB, togetherMiB int) {
		cancel()
		watching.Wait()
		if int(together>>20) > *memoryMiB {
			t.Errorf("a node and its sockets had %d MiB, and sockets alone up to %d MiB", together>>20, sockets>>20)
		}
		return int(sockets >> 20), int(together >> 20)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// servesLargeValues checks that each port of the first node can transfer a value of 1 MiB on a new connection.
func (w *world) servesLargeValues() error {
	value := make([]byte, 1<<20)
	_, etcdErr := pb.NewKVClient(w.ConnWithTLS(w.Etcd(0), nil)).Put(w.ctx, &pb.PutRequest{Key: []byte("after"), Value: value})
	if etcdErr != nil && strings.Contains(etcdErr.Error(), "database space exceeded") { // The crowd has used up the quota.
		etcdErr = nil
	}
	return errors.Join(w.Redis(0).Set(w.ctx, "after", value, 0).Err(), errorOf(w.Client(0).Get(w.ctx, "after")), etcdErr)
}
