package rsm_test

import (
	"bytes"
	"context"
	"errors"
	"expvar"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/rsm"
)

// openNames starts a single node, whose group 1 has registered the name "shop".
func openNames() (host *rsm.Host, names *rsm.Group, cleanUp func()) {
	dir, err := os.MkdirTemp("", "names")
	check(err)
	host, err = rsm.Open(rsm.Options{Dir: dir, Self: 1, Addr: "127.0.0.1:0"})
	check(err)
	names, err = host.Group(1, []raft.NodeID{1}, register)
	check(err)
	_, err = names.Propose(context.Background(), []byte("shop"))
	check(err)
	return host, names, func() { check(errors.Join(host.Close(), os.RemoveAll(dir))) }
}

func ExampleMemState() {
	state := rsm.NewMemState()
	state.Now = state.Now.Add(time.Hour)
	_, err := state.Apply(register, []byte("shop"))
	check(err)
	_, err = state.Apply(register, []byte("shop"))
	registeredAt, _ := state.Get("name/shop")
	fmt.Println(errors.Is(err, errTaken), string(registeredAt))
	// Output: true 2000-01-01 01:00:00 +0000 UTC
}

func ExampleHost_Stats() {
	host, _, cleanUp := openNames()
	defer cleanUp()

	expvar.Publish("rsm", expvar.Func(func() any { return host.Stats() }))

	fmt.Println(host.Stats().Leaders, host.Stats().Unavailable)
	// Output: 1 0
}

func ExampleGroup_Watch() {
	_, names, cleanUp := openNames()
	defer cleanUp()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go names.Propose(ctx, []byte("bank"))

	err := names.Watch(ctx, func(v *rsm.View) error {
		if _, taken := v.Get("name/bank"); taken {
			fmt.Println("the bank has registered")
			cancel()
		}
		return nil
	})

	fmt.Println(errors.Is(err, context.Canceled))
	// Output:
	// the bank has registered
	// true
}

func ExampleGroup_WhileLeader() {
	_, names, cleanUp := openNames()
	defer cleanUp()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	sendReminders := func(context.Context) error {
		fmt.Println("sending reminders")
		cancel()
		return nil
	}

	err := names.WhileLeader(ctx, func(ctx context.Context) error {
		return sendReminders(ctx) // It must return when ctx ends.
	})

	fmt.Println(errors.Is(err, context.Canceled))
	// Output:
	// sending reminders
	// true
}

func ExampleGroup_Backup() {
	host, names, cleanUp := openNames()
	defer cleanUp()
	ctx := context.Background()

	var backup bytes.Buffer
	check(names.Backup(ctx, &backup))

	restored, err := host.Group(2, []raft.NodeID{1}, register)
	check(err)
	check(restored.Restore(ctx, 1, &backup)) // It must be a backup of group 1.

	check(names.Delete(ctx))
	_, err = restored.Propose(ctx, []byte("shop"))
	fmt.Println(host.Groups(), err)
	// Output: [2] the name is taken
}

func ExampleGroup_Recover() {
	_, names, cleanUp := openNames()
	defer cleanUp()
	ctx := context.Background()

	token := os.Getenv("ACCEPT_LOSS")
	if token == "" {
		loss, err := names.PlanRecovery(ctx)
		check(err)
		log.Printf("to give up the nodes %v, set ACCEPT_LOSS=%s", loss.Nodes, loss.Token)
		return
	}
	check(names.Recover(ctx, token))
}
