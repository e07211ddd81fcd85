package rsm_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/rsm"
)

var errTaken = errors.New("the name is taken")

// register is a state machine: it gives each name away once.
func register(s *rsm.State, name []byte) ([]byte, error) {
	key := "name/" + string(name)
	if _, taken := s.Get(key); taken {
		return nil, errTaken
	}
	s.Set(key, []byte(s.Time().String()))
	return []byte("registered"), nil
}

func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "names")
	check(err)
	defer os.RemoveAll(dir)

	host, err := rsm.Open(rsm.Options{Dir: dir + "/1", Self: 1, Addr: "127.0.0.1:0"})
	check(err)
	defer host.Close()
	names, err := host.Group(1, []raft.NodeID{1}, register)
	check(err)

	result, err := names.Propose(ctx, []byte("shop"))
	check(err)
	_, err = names.Propose(ctx, []byte("shop"))
	fmt.Println(string(result), errors.Is(err, errTaken))

	// A second node joins. It names the same founders, and gets the state by itself.
	peers := map[raft.NodeID]string{1: host.Addr()}
	second, err := rsm.Open(rsm.Options{Dir: dir + "/2", Self: 2, Addr: "127.0.0.1:0", Peers: peers})
	check(err)
	defer second.Close()
	names, err = second.Group(1, []raft.NodeID{1}, register)
	check(err)
	check(names.AddMember(ctx, 2))

	check(names.Read(ctx, func(v *rsm.View) error {
		for key := range v.Prefix("name/") {
			fmt.Println(key)
		}
		return nil
	}))

	// Output:
	// registered true
	// name/shop
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
