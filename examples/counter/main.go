// Counter is one worker of a sharded counter service. Start any number of them, each with its own address:
//
//	go run ./examples/counter 127.0.0.1:8001 127.0.0.1:7000
//
// The second address is that of a Flotilla node. POST /NAME increments a counter, and GET /NAME reads it from memory. Any
// worker redirects to the counter's owner. No acknowledged increment is lost, even if workers die or freeze.
//
// GET /?ready is the readiness probe. It is a query, because every path is the name of a counter. After SIGTERM, a worker
// hands over its counters, and exits.
package main

import (
	"context"
	"encoding/json"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
)

// counters is the state of one partition.
type counters struct {
	sync.Mutex
	values map[string]json.Number
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	c, err := client.New(client.Options{Servers: os.Args[min(2, len(os.Args)):]})
	if err != nil {
		log.Fatal("usage: counter ADDR FLOTILLA...: ", err)
	}
	// Listen first. A worker gets calls as soon as it has joined, and must not join if its address is taken.
	listener, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	// The function loads each partition that this worker gets.
	w, err := partition.Join(ctx, c, partition.Options{Set: "counters", Partitions: 64, Address: os.Args[1]}, func(p *partition.Partition) (*counters, error) {
		state := &counters{values: make(map[string]json.Number)}
		for item, err := range c.Scan(p.Context(), client.Prefix(p.Prefix())) {
			if err != nil {
				return nil, err
			}
			state.values[item.Key] = json.Number(item.Value)
		}
		return state, nil
	})
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{}
	http.HandleFunc("/", func(out http.ResponseWriter, r *http.Request) { handle(w, out, r) })
	go func() {
		if err := server.Serve(listener); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()

	select {
	case <-w.Done():
		log.Fatal(w.Err())
	case <-ctx.Done():
		stop() // A second signal ends the process at once.
	}
	// Drain moves a few partitions at a time. If it fails, as it does for the last worker, Leave gives up the rest at once.
	if err := within(15*time.Second, w.Drain); err != nil {
		log.Print("leaving at once: ", err)
	}
	// The server stops last, because it serves and redirects until the worker has left.
	err = w.Leave()
	within(5*time.Second, server.Shutdown)
	if err != nil {
		log.Fatal(err)
	}
}

func handle(w *partition.Worker[*counters], out http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/" && r.URL.Query().Has("ready") {
		if err := w.Ready(); err != nil {
			http.Error(out, err.Error(), http.StatusServiceUnavailable)
		}
		return
	}
	err := w.Do(r.Context(), r.URL.Path, func(p *partition.Partition, state *counters) error {
		key := p.Prefix() + r.URL.Path
		state.Lock()
		defer state.Unlock()
		if r.Method == http.MethodPost {
			// Commit fails if another worker has taken over. If its outcome is unknown, the partition is loaded again.
			results, err := p.Commit(r.Context(), client.IncrOp(key, 1), client.GetOp(key))
			if err != nil {
				return err
			}
			state.values[key] = json.Number(results[1].Item.Value)
		}
		return json.NewEncoder(out).Encode(state.values[key])
	})
	if refusal, ok := err.(*partition.NotOwnerError); ok && refusal.Owner.Address != "" {
		http.Redirect(out, r, "http://"+refusal.Owner.Address+r.URL.EscapedPath(), http.StatusTemporaryRedirect)
	} else if err != nil {
		http.Error(out, err.Error(), http.StatusServiceUnavailable)
	}
}

// within calls f with a time limit.
func within(limit time.Duration, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return f(ctx)
}
