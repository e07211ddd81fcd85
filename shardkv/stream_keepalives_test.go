package shardkv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

func TestAClientThatWaitsRepeatsNothing(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		kv := b.goClient(client.Options{Timeout: time.Minute})
		usage := make(chan map[admit.Client]admit.Usage, 1)
		go func() {
			clients, _ := b.gate.Sample(t.Context(), time.Minute)
			usage <- clients
		}()
		time.AfterFunc(20*time.Second, b.fillMemory())
		_, err := kv.Put(t.Context(), "k", []byte(largeValue))
		b.must(err)
		time.AfterFunc(20*time.Second, b.fillMemory())
		_, err = kv.Get(t.Context(), "k")
		b.must(err)
		var sum admit.Usage
		for _, u := range <-usage {
			sum.Requests += u.Requests
			sum.Waited += u.Waited
		}
		if sum.Requests != 2 || sum.Waited < 39*time.Second {
			t.Errorf("%d requests have waited for %v, want 2 requests and about 40 s", sum.Requests, sum.Waited)
		}
	})
}

func TestLargeWritesThatGetNoMemoryAreRefused(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		kv := b.goClient(client.Options{Timeout: 10 * time.Second})
		defer b.fillMemory()()
		var puts sync.WaitGroup
		for range 12 {
			puts.Go(func() {
				_, err := kv.Put(t.Context(), "k", []byte(largeValue))
				if !errors.Is(err, client.ErrBusy) || errors.Is(err, client.ErrUnknownOutcome) {
					t.Errorf("got %v, want a refusal", err)
				}
			})
		}
		puts.Wait()
		if _, err := kv.Get(t.Context(), "k"); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("after the refusals a get returned %v, want ErrNotFound", err)
		}
	})
}

func TestARequestThatIsTooLargeFailsAlone(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		kv := b.goClient(client.Options{})
		var puts sync.WaitGroup
		for _, size := range []int{1, len(largeValue), memoryLimit / 7, len(largeValue)} {
			puts.Go(func() {
				_, err := kv.Put(t.Context(), "k", make([]byte, size))
				isRefused := errors.Is(err, client.ErrInvalid) && !errors.Is(err, client.ErrUnknownOutcome) &&
					strings.Contains(err.Error(), "--memory")
				fits := size <= len(largeValue)
				wronglyRefused := fits && err != nil
				wronglyAccepted := !fits && !isRefused
				if wronglyRefused || wronglyAccepted {
					t.Errorf("a put of %d bytes returned %v; want success if it fits (%t), and otherwise a refusal", size, err, fits)
				}
			})
		}
		puts.Wait()
	})
}

func TestALockIsRenewedWhileItsClientWaits(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		kv := b.goClient(client.Options{BytesMax: 2 << 20})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		lock, err := kv.Lock(ctx, "job")
		b.must(err)
		freeMemory := b.fillMemory()
		// Make the heap so large that even requests of just under admit.AllowanceMax have to wait.
		b.heap.Store(memoryLimit*65/100 - admit.AllowanceMax)
		var puts sync.WaitGroup
		// These puts fill the first connection and reach the client's own limit.
		for i := range 40 {
			puts.Go(func() {
				if _, err := kv.Put(ctx, fmt.Sprint(i+10), make([]byte, admit.AllowanceMax-70)); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(time.Minute)
		if err := lock.Err(); err != nil || b.gate.Stats().MemoryWaiters == 0 {
			t.Errorf("the lock's error is %v and the gate's stats are %+v; want no error while requests wait for memory", err, b.gate.Stats())
		}
		b.heap.Store(0)
		freeMemory()
		puts.Wait()
	})
}

func TestAMessageThatTakesLongTravelsOnce(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		kv := b.goClient(client.Options{Timeout: time.Minute})
		b.network.SetRateLimit(clientIP, nodeIP, 100_000)
		b.network.SetRateLimit(nodeIP, clientIP, 100_000)
		_, err := kv.Put(t.Context(), "k", []byte(largeValue))
		b.must(err)
		_, err = kv.Get(t.Context(), "k")
		b.must(err)
		time.Sleep(time.Minute)
		if sentBytes, receivedBytes := b.network.SentBytes(clientIP, nodeIP), b.network.SentBytes(nodeIP, clientIP); int(max(sentBytes, receivedBytes)) > len(largeValue)*11/10 {
			t.Errorf("the client sent %d bytes and received %d, for a value of %d; want the value to travel once in each direction", sentBytes, receivedBytes, len(largeValue))
		}
	})
}
