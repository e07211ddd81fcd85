package ownership

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// ID identifies an owner: a client's lease whose keys are deleted when it ends, as with a lease in etcd. This file defines
// the names of an owner's hidden records, and the commands that clients and nodes send for it.
type ID string

const (
	// RandomBytes is the length of the random part of an ID.
	RandomBytes = 16
	// tagBytes is the length of the hash tag with which an ID begins.
	tagBytes = len("{}") + numberBits/4
	// An ID has its TTL and its user at these offsets.
	ttlOffset  = 2*RandomBytes + len("{}")
	userOffset = ttlOffset + ttlDigits
	ttlDigits  = 16

	leaseLetter       = 'l'
	reservationLetter = 'n'
	keyListLetter     = 'r'
)

// NewID returns an ID without a TTL and a user. The caller draws the bytes at random.
func NewID(random [RandomBytes]byte) ID {
	const numberBytes = numberBits / 8
	return ID(fmt.Sprintf("{%x}%x%0*x", random[:numberBytes], random[numberBytes:], ttlDigits, 0))
}

func parseID(b []byte) (id ID, ok bool) {
	if len(b) < userOffset || b[0] != '{' || b[tagBytes-1] != '}' {
		return "", false
	}
	// Upper-case digits would give the same number another hash tag.
	digits := string(b[1:tagBytes-1]) + string(b[tagBytes:userOffset])
	return ID(b), strings.Trim(digits, "0123456789abcdef") == ""
}

// User returns the name of the user who has opened the owner.
func (id ID) User() string { return string(id[userOffset:]) }

// HasTTL reports whether the owner was opened with a TTL of ttlMs milliseconds.
func (id ID) HasTTL(ttlMs int64) bool { return id == id.Complete(ttlMs, id.User()) }

// Complete returns the ID with a TTL in milliseconds, which must be positive, and with a user.
func (id ID) Complete(ttlMs int64, user string) ID {
	return id[:ttlOffset] + ID(fmt.Sprintf("%0*x%s", ttlDigits, ttlMs, user))
}

// Number returns the owner's number, which its keys carry in a special expiry time, their mark.
func (id ID) Number() Number {
	// Every ID has valid digits.
	n, _ := strconv.ParseUint(string(id[1:tagBytes-1]), 16, numberBits)
	return Number(n)
}

// Lease returns the stored name of the owner's lease.
func (id ID) Lease() []byte { return append(append(keyname.OwnershipPrefix(), leaseLetter), id...) }

// KeyList returns the stored name of the owner's key list.
func (id ID) KeyList() []byte { return append(append(keyname.OwnershipPrefix(), keyListLetter), id...) }

// OfLease is the inverse of ID.Lease. ok is false for any other name.
func OfLease(name []byte) (id ID, ok bool) { return ofRecord(name, leaseLetter) }

// OfKeyList is the inverse of ID.KeyList. ok is false for any other name.
func OfKeyList(name []byte) (id ID, ok bool) { return ofRecord(name, keyListLetter) }

func ofRecord(name []byte, letter byte) (id ID, ok bool) {
	if !keyname.IsOwnership(name) {
		return "", false
	}
	rest := name[len(keyname.OwnershipPrefix()):]
	id, ok = parseID(rest[1:])
	return id, ok && rest[0] == letter
}

// Op is the operation of a command.
type Op string

// Clients send these operations.
const (
	// Open creates an owner. The ID is not complete yet, and the operand is the TTL in milliseconds, in decimal. The reply is
	// the whole ID, or null if another owner has its number.
	Open Op = "open"
	// Put writes a key, and enters it in the key list. The operand is a flotillav1.Put with the key's stored name. The reply
	// is a flotillav1.Result, or null if the owner has ended.
	Put Op = "put"
	// End removes the lease, and has the nodes remove the keys. The reply is 1 until they have finished, and then 0.
	End Op = "end"
)

// Only nodes send these operations.
const (
	// Sweep checks an owner whose key list is due. The reply says what else there is to do.
	Sweep Op = "sweep"
	// List reads the entries of the key list from the name in the operand on. The reply has names and stamps, alternating.
	List Op = "list"
	// Remove deletes those of the keys in its operands that have the owner's mark.
	Remove Op = "remove"
	// Forget removes entries from the key list, unless their stamps have changed. The operands are like the reply to List.
	Forget Op = "forget"
)

// Command is a decoded command.
type Command struct {
	Op       Op
	ID       ID
	Operands [][]byte
}

const commandName = "owner"

// IsCommand reports whether args claims to be a command of this package.
func IsCommand(args [][]byte) bool { return len(args) > 0 && string(args[0]) == commandName }

// Args encodes the command.
func (c Command) Args() [][]byte {
	return append([][]byte{[]byte(commandName), []byte(c.Op), []byte(c.ID)}, c.Operands...)
}

// Decode is the inverse of Command.Args. ok is false if the operation is unknown, or has the wrong number of operands.
func Decode(args [][]byte) (c Command, ok bool) {
	if !IsCommand(args) || len(args) < 3 {
		return Command{}, false
	}
	c = Command{Op: Op(args[1]), Operands: args[3:]}
	if c.ID, ok = parseID(args[2]); !ok {
		return Command{}, false
	}
	switch c.Op {
	case End, Sweep:
		return c, len(c.Operands) == 0
	case Open, Put, List:
		return c, len(c.Operands) == 1
	case Forget:
		return c, len(c.Operands)%2 == 0
	}
	return c, c.Op == Remove
}

// IsForClients reports whether clients may send the operation.
func (op Op) IsForClients() bool { return op == Open || op == Put || op == End }
