//go:build process && long

package crowds

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/tests/internal/crowd"
)

// The bystander is an ordinary program beside a crowd. It keeps a lock and a lease, and reads and writes a small key
// at each port. It has a process of its own, because a crowd can keep the Go runtime of the test busy for seconds.

var role = flag.String("role", "", "run as a child of the test; the arguments are the gRPC, Redis and etcd addresses of a node")

const (
	probePause = 20 * time.Millisecond
	leaseTTL   = 10 * time.Second
)

func TestMain(m *testing.M) {
	flag.Parse()
	roles := map[string]func(context.Context) error{"bystander": runBystander, "mirrors": runMirrors}
	if roles[*role] == nil {
		os.Exit(m.Run())
	}
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	if err := roles[*role](ctx); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// ready is the first line that a child prints.
const ready = "ready\n"

// startChild runs this program in a role, and waits until it is ready. The returned function ends the child, and
// returns the rest of its output.
func (w *world) startChild(t *testing.T, role string) (stop func() string) {
	child := exec.CommandContext(t.Context(), os.Args[0], "-role", role, w.GRPC(0), w.RESP(0), w.Etcd(0))
	child.Stderr = os.Stderr
	in, inErr := child.StdinPipe()
	pipe, outErr := child.StdoutPipe()
	if err := errors.Join(inErr, outErr, child.Start()); err != nil {
		t.Fatal(err)
	}
	out := bufio.NewReader(pipe)
	if line, _ := out.ReadString('\n'); line != ready {
		t.Fatalf("%s did not start: %s", role, line)
	}
	return func() string {
		in.Close()
		report, _ := io.ReadAll(out)
		if child.Wait() != nil {
			t.Errorf("%s: %s", role, report)
			return "failed"
		}
		return strings.TrimSpace(string(report))
	}
}

// runBystander sends requests until crowdCtx is canceled, which means that the crowd has gone. Then it prints its
// latencies.
func runBystander(crowdCtx context.Context) error {
	ctx := context.WithoutCancel(crowdCtx)
	kv, err := client.New(client.Options{Servers: []string{flag.Arg(0)}})
	if err != nil {
		return err
	}
	conn, err := crowd.Connect(ctx, flag.Arg(2))
	if err != nil {
		return err
	}
	reader, writer, etcd := newRedisClient(flag.Arg(1)), newRedisClient(flag.Arg(1)), pb.NewKVClient(conn)
	writes := []*probe{
		{call: func() error { return writer.Set(ctx, "written", "1", 0).Err() }},
		{call: func() error { return errorOf(etcd.Put(ctx, &pb.PutRequest{Key: []byte("written")})) }},
		{call: func() error { return errorOf(kv.Put(ctx, "written", nil)) }},
	}
	reads := []*probe{
		{call: func() error { return reader.Get(ctx, "small").Err() }},
		{call: func() error { return errorOf(etcd.Range(ctx, &pb.RangeRequest{Key: []byte("small")})) }},
		{call: func() error { return errorOf(kv.Get(ctx, "small")) }},
	}
	renew, leaseErr := grantLease(ctx, pb.NewLeaseClient(conn))
	lock, lockErr := kv.Lock(ctx, "kept")
	if err := errors.Join(leaseErr, lockErr, errorOf(kv.Put(ctx, "small", []byte("1")))); err != nil {
		return err
	}
	var running errgroup.Group
	for _, p := range slices.Concat(writes, reads, []*probe{{call: renew}}) {
		if err := p.call(); err != nil {
			return err
		}
		pause := probePause
		if !slices.Contains(reads, p) {
			pause *= 10
		}
		running.Go(func() error { return p.repeat(crowdCtx, pause) })
	}
	fmt.Print(ready)
	err = running.Wait()
	fmt.Printf("median/longest ms with Redis, etcd and Go: reads %v, writes %v; ", reads, writes)
	return errors.Join(err, lock.Err(), renew())
}

func newRedisClient(addr string) *redis.Client {
	return redis.NewClient(&redis.Options{Addr: addr, MaxRetries: -1, ReadTimeout: crowd.Timeout})
}

func grantLease(ctx context.Context, leases pb.LeaseClient) (renew func() error, err error) {
	lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(leaseTTL.Seconds())})
	if err != nil {
		return nil, err
	}
	stream, err := leases.LeaseKeepAlive(ctx)
	return func() error {
		stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}) // Recv reports its error.
		if r, err := stream.Recv(); err != nil || r.TTL <= 0 {
			return errors.Join(errors.New("the lease was not renewed"), err)
		}
		return nil
	}, err
}

// probe is a small call and the times that it has taken.
type probe struct {
	call      func() error
	durations []time.Duration
}

// repeat makes the call until ctx ends or the call fails.
func (p *probe) repeat(ctx context.Context, pause time.Duration) (err error) {
	for err == nil && (len(p.durations) == 0 || ctx.Err() == nil) {
		time.Sleep(pause)
		began := time.Now()
		err = p.call()
		p.durations = append(p.durations, time.Since(began))
	}
	return err
}

func (p *probe) String() string {
	sorted := slices.Sorted(slices.Values(p.durations))
	return fmt.Sprint(sorted[len(sorted)/2].Milliseconds(), "/", sorted[len(sorted)-1].Milliseconds())
}
