package requests

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
)

// TestClientsCannotAlterAnOwner checks each request for a user with restrictions, and for one without.
func TestClientsCannotAlterAnOwner(t *testing.T) {
	id := ownership.NewID([ownership.RandomBytes]byte{1})
	own, foreign := id.Complete(1000, "app"), id.Complete(1000, "other")
	quote := func(name []byte) string { return fmt.Sprintf("%+q", name) }
	names := strings.NewReplacer(
		"OWN_LEASE", quote(own.Lease()), "FOREIGN_LEASE", quote(foreign.Lease()), "KEY_LIST", quote(own.KeyList()),
		"RESERVATION", quote(own.Number().Reservation()), "PAGE", quote(keyname.Page(own.KeyList(), 1, 1)),
		"OWN_ID", quote([]byte(own)), "FOREIGN_ID", quote([]byte(foreign)), "DB1", reservedText+`d\x01`, "RESERVED", reservedText,
	)
	for text, want := range map[string]bool{
		`ops {expire {key: OWN_LEASE ttl_ms: 1000}}`: true,
		`ops {get {key: OWN_LEASE}}`:                 true,
		`ops {run {args: ["owner", "end", OWN_ID]}}`: true,
		`ops {clear {}}`:                             true,
		`ops {clear {start: "\x00"}}`:                true,
		`ops {clear {start: "DB1a" prefix: "DB1"}}`:  true,
		`ops {clear {start: "DB1a" end: "DB1b"}}`:    true,

		`ops {expire {key: FOREIGN_LEASE ttl_ms: 1000}}`:                         false,
		`ops {expire {key: OWN_LEASE}}`:                                          false,
		`ops {expire {key: OWN_LEASE ttl_ms: 999}}`:                              false,
		`ops {expire {key: OWN_LEASE ttl_ms: 9000000000000}}`:                    false,
		`ops {expire {key: OWN_LEASE ttl_ms: 1000 expire_at_ms: 9000000000000}}`: false,
		`ops {expire {key: KEY_LIST ttl_ms: 1000}}`:                              false,
		`ops {put {key: OWN_LEASE type: 7}}`:                                     false,
		`ops {splice {key: KEY_LIST type: 7}}`:                                   false,
		`ops {delete {key: RESERVATION}}`:                                        false,
		`ops {delete {key: PAGE}}`:                                               false,
		`otherwise {delete {key: KEY_LIST}}`:                                     false,
		`txn {step: PREPARE parts {ops {delete {key: KEY_LIST}}}}`:               false,
		`txn {step: DECIDE parts {otherwise {expire {key: OWN_LEASE}}}}`:         false,
		`ops {clear {prefix: KEY_LIST}}`:                                         false,
		`ops {clear {prefix: "RESERVED"}}`:                                       false,
		`ops {clear {start: "DB1"}}`:                                             false,
		`ops {run {args: ["owner", "end", FOREIGN_ID]}}`:                         false,
		`ops {run {args: ["owner", "forget", OWN_ID]}}`:                          false,
	} {
		q := new(flotillav1.Request)
		if err := prototext.Unmarshal([]byte(names.Replace(text)), q); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if r := PermitUnrestricted("app", q); (r == nil) != want {
			t.Errorf("%s: without restrictions, the refusal is %v; want it to be permitted: %v", text, r, want)
		}
		// The rules of a user decide about a clear.
		if r := Permit(userWith(t, "+@all", "~*"), q); (r == nil) != want && !strings.Contains(text, "clear") {
			t.Errorf("%s: with restrictions, the refusal is %v; want it to be permitted: %v", text, r, want)
		}
	}
}

func TestAnOwnerOutlastsTheCreationOfItsUser(t *testing.T) {
	id := ownership.NewID([ownership.RandomBytes]byte{1}).Complete(1000, "" /* user */)
	q := new(flotillav1.Request)
	if err := prototext.Unmarshal(fmt.Appendf(nil, `ops {expire {key: %+q ttl_ms: 1000}}`, id.Lease()), q); err != nil {
		t.Fatal(err)
	}
	if r := PermitUnrestricted("app", q); r != nil {
		t.Errorf("a user without restrictions cannot renew an owner that was opened without a user: %v", r)
	}
	if Permit(userWith(t, "+@all", "~mine/*"), q) == nil {
		t.Error("a user with restrictions can renew an owner that is not its own")
	}
}

func TestARefusedPutOfAnOwnerNamesTheRuleForWriting(t *testing.T) {
	key := []byte("b")
	put, err := (&flotillav1.Put{Key: key}).MarshalVT()
	if err != nil {
		t.Fatal(err)
	}
	command := ownership.Command{Op: ownership.Put, ID: ownership.NewID([ownership.RandomBytes]byte{1}).Complete(1000, "app"), Operands: [][]byte{put}}
	run := &flotillav1.Run{Args: command.Args(), Others: [][]byte{key}}
	if r := permitOwnerCommand(userWith(t, "+@all", "~mine/*"), run); !strings.Contains(fmt.Sprint(r), "%W~b") {
		t.Errorf("the refusal is %v, want it to name the rule %%W~b", r)
	}
	if r := permitOwnerCommand(userWith(t, "+@all", "%W~b"), run); r != nil {
		t.Errorf("that rule is not enough: %v", r)
	}
}
