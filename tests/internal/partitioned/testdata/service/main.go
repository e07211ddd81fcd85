// Service is a worker or a caller of a gRPC service of counters on client/partition. It records what it does in a journal.
// Its arguments are flags, and the addresses of nodes.
//
// It also compiles with release 0.6.0. The tag "present" adds what that release lacks.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

var (
	name        = flag.String("name", "", "the name of the process")
	journalPath = flag.String("journal", "", "the file for the journal, which must exist")
	sets        = flag.String("sets", "", "the names of the sets, with commas between them")
	partitions  = flag.Int("partitions", 0, "the number of partitions in each set")

	address       = flag.String("listen", "", "the address of a worker. Without it, the process is a caller")
	ttl           = flag.Duration("ttl", 0, "the worker's TTL")
	maxPartitions = flag.Int("max-partitions", 0, "the worker's limit of partitions")
	fault         = flag.String("open", "", `"fails" or "hangs" makes each load do so`)
	loadTime      = flag.Duration("load-time", 0, "how long a load takes")
	isSerial      = flag.Bool("serial", false, "spend the load time for one partition after another")
	savesOnClose  = flag.Bool("save-on-close", false, "keep increments in memory until the partition is handed over")

	interval = flag.Duration("interval", 400*time.Millisecond, "the caller's mean pause between two calls to a partition")
)

// The service has one method, whose messages are JSON.
const serviceName, methodName = "Counters", "Call"

type request struct {
	Set, Key    string
	IsIncrement bool
}

type reply struct {
	Value  int
	Token  uint64
	HeldAt time.Time
}

type codec struct{}

func (codec) Name() string                       { return "json" }
func (codec) Marshal(v any) ([]byte, error)      { return json.Marshal(v) }
func (codec) Unmarshal(data []byte, v any) error { return json.Unmarshal(data, v) }

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c := must(client.New(client.Options{Servers: flag.Args()}))
	defer c.Close()
	j := journal.Writer{Process: *name, File: must(os.OpenFile(*journalPath, os.O_WRONLY|os.O_APPEND, 0))}
	if *address == "" {
		runCaller(ctx, c, j, strings.Split(*sets, ","))
	} else {
		runWorker(ctx, c, j, strings.Split(*sets, ","))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
