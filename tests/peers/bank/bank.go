// Package bank measures the durable transfers per second of a replicated bank on three processes.
//
//	go run -C tests/peers/bank/flotilla . -groups 64
//	go run -C tests/peers/bank/others . -groups 64
//
// The callers run in the process that leads their group, because hashicorp/raft does not forward proposals.
// All libraries sync their logs. Flotilla keeps the balances on disk and applies each command at most
// once; the other libraries keep the balances in memory, and may apply a repeated command twice.
//
// The two programs are separate modules, because the libraries need incompatible versions of go-metrics.
package bank

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Nodes is the number of processes.
const Nodes = 3

// Accounts is the number of accounts in each group.
const Accounts = 1000

// Transfer is a command.
type Transfer struct{ From, To, Amount uint16 }

// Decode parses a command.
func Decode(b []byte) Transfer {
	return Transfer{binary.BigEndian.Uint16(b), binary.BigEndian.Uint16(b[2:]), binary.BigEndian.Uint16(b[4:])}
}

func randomCommand() (b []byte) {
	for range 3 {
		b = binary.BigEndian.AppendUint16(b, uint16(rand.IntN(Accounts)))
	}
	return b
}

// Place tells a process its directory, its node number (Self), the number of groups, and all addresses. Nodes and groups are
// numbered from 0.
type Place struct {
	Dir          string
	Self, Groups int
	addrs        []string
}

// Addr returns a node's address for a group. A library with one port uses the address of group 0.
func (p Place) Addr(node, group int) string { return p.addrs[node*p.Groups+group] }

// Group is a replica in this process.
type Group struct {
	// Leads reports whether this replica is the leader of its group.
	Leads   func() bool
	Propose func(ctx context.Context, command []byte) error
}

// Open starts the replicas of a process. They run until the process exits.
type Open func(Place) ([]Group, error)

type options struct {
	groups, callers  int
	warmUp, duration time.Duration
	profile          string
}

// Main measures each library in turn.
func Main(libraries map[string]Open) {
	var o options
	flag.IntVar(&o.groups, "groups", 1, "number of Raft groups")
	flag.IntVar(&o.callers, "callers", 256, "concurrent callers, over all groups")
	flag.DurationVar(&o.warmUp, "warm-up", 8*time.Second, "time for elections and load before the measurement")
	flag.DurationVar(&o.duration, "duration", 10*time.Second, "of the measurement")
	flag.StringVar(&o.profile, "cpuprofile", "", "write a profile of each process to `FILE`.N")
	onlyLibrary := flag.String("only", "", "measure only this `library`")
	flag.Parse()
	if o.groups < 1 || o.callers < o.groups || o.duration <= 0 {
		log.Fatal("want at least one group, a caller for each, and a duration")
	}
	// A process with positional arguments is a child that the function measure has started. The arguments are the
	// library, the directory, the node number, the start time and the addresses.
	if args := flag.Args(); len(args) > 4 {
		self, _ := strconv.Atoi(args[2])
		startNanos, _ := strconv.ParseInt(args[3], 10, 64)
		groups, err := libraries[args[0]](Place{Dir: args[1], Self: self, Groups: o.groups, addrs: args[4:]})
		if err != nil {
			log.Fatal(err)
		}
		if o.profile != "" {
			defer profile(o.profile + "." + args[2])()
		}
		c := load(groups, o, time.Unix(0, startNanos))
		fmt.Println(c.succeeded, c.failed, c.cpu)
		return
	}
	for _, name := range slices.Sorted(maps.Keys(libraries)) {
		if *onlyLibrary != "" && *onlyLibrary != name {
			continue
		}
		if err := measure(name, o); err != nil {
			log.Fatalf("%s: %v", name, err)
		}
	}
}

func profile(path string) (stop func()) {
	f, err := os.Create(path)
	if err == nil {
		err = pprof.StartCPUProfile(f)
	}
	if err != nil {
		log.Fatal(err)
	}
	return pprof.StopCPUProfile
}

// measure runs the processes of one library, and prints the sum of their results.
func measure(name string, o options) error {
	dir, err := os.MkdirTemp("", "bank")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	addrs, err := freeAddrs(Nodes * o.groups)
	if err != nil {
		return err
	}
	start := time.Now().Add(o.warmUp)
	ctx, cancel := context.WithDeadline(context.Background(), start.Add(o.duration+time.Minute))
	defer cancel()
	var succeeded, failed, cpu atomic.Int64
	var running sync.WaitGroup
	errs := make([]error, Nodes)
	for node := range Nodes {
		self := strconv.Itoa(node)
		args := []string{name, filepath.Join(dir, self), self, fmt.Sprint(start.UnixNano())}
		cmd := exec.CommandContext(ctx, os.Args[0], slices.Concat(os.Args[1:], args, addrs)...)
		var stderr strings.Builder
		cmd.Stderr = &stderr
		running.Go(func() {
			var c counts
			out, err := cmd.Output()
			if err == nil {
				_, err = fmt.Sscan(string(out), &c.succeeded, &c.failed, &c.cpu)
			}
			if err != nil {
				errs[node] = fmt.Errorf("process %d: %w\n%s", node, err, &stderr)
			}
			succeeded.Add(c.succeeded)
			failed.Add(c.failed)
			cpu.Add(c.cpu)
		})
	}
	running.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	fmt.Printf("%-15s %3d groups %4d callers %8.0f transfers/s %6.1f µs of CPU each %d failed\n",
		name, o.groups, o.callers, float64(succeeded.Load())/o.duration.Seconds(),
		float64(cpu.Load())/1e3/float64(succeeded.Load()), failed.Load())
	return nil
}

func freeAddrs(n int) (addrs []string, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		addrs = append(addrs, l.Addr().String())
	}
	return addrs, nil
}

// counts holds the results of one process.
type counts struct {
	succeeded, failed int64
	// cpu is in nanoseconds.
	cpu int64
}

func cpuTime() int64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal(err)
	}
	return usage.Utime.Nano() + usage.Stime.Nano()
}

// load proposes commands to the groups that this process leads, and counts the outcomes during the
// measured interval.
func load(groups []Group, o options, start time.Time) counts {
	const leaderPollInterval = 200 * time.Millisecond
	var successes, failures atomic.Int64
	isLeader := make([]atomic.Bool, len(groups))
	ctx, cancel := context.WithDeadline(context.Background(), start.Add(o.duration+time.Second))
	defer cancel()
	for caller := range o.callers {
		go func() {
			for g := caller % len(groups); ctx.Err() == nil; {
				if !isLeader[g].Load() {
					time.Sleep(leaderPollInterval)
				} else if groups[g].Propose(ctx, randomCommand()) == nil {
					successes.Add(1)
				} else {
					failures.Add(1)
					time.Sleep(time.Millisecond)
				}
			}
		}()
	}
	go func() {
		for ; ctx.Err() == nil; time.Sleep(leaderPollInterval) {
			for i, g := range groups {
				isLeader[i].Store(g.Leads())
			}
		}
	}()
	time.Sleep(time.Until(start))
	before := counts{successes.Load(), failures.Load(), cpuTime()}
	time.Sleep(time.Until(start.Add(o.duration)))
	measured := counts{successes.Load() - before.succeeded, failures.Load() - before.failed, cpuTime() - before.cpu}
	// Keep running, because the other processes may still need this one for a quorum.
	<-ctx.Done()
	return measured
}
