package ownership

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Number identifies an owner: a client's lease whose keys are deleted when it ends. An owned key has a special expiry time,
// its mark, which lies thousands of years ahead and encodes the number and a hash of the key's name. No two owners have the
// same number at the same time.
type Number uint32

const (
	numberBits = 24
	checkBits  = 22
	markBits   = numberBits + checkBits
	// firstMark puts the marks between the years 6429 and 8659, so that JSON and JavaScript can represent them, and so
	// that they exclude the dates that programs use for "never".
	firstMark = 2 << markBits
)

// Reservation returns the stored name of the record that exists while an owner has the number.
func (n Number) Reservation() []byte {
	return fmt.Appendf(keyname.OwnershipPrefix(), "%c{%0*x}", reservationLetter, numberBits/4, uint32(n))
}

// Mark returns the expiry, in Unix milliseconds, that the owner gives to the key with a stored name.
func (n Number) Mark(name []byte) int64 { return markOfZero(name) ^ int64(n)<<checkBits }

// markOfZero returns a key's mark for the number 0. It ignores the database, because a client.Item has none.
func markOfZero(name []byte) int64 {
	_, nameInDatabase := keyname.Split(name)
	sum := sha256.Sum256(nameInDatabase)
	// A mark is odd, so that no time in whole seconds is one.
	return firstMark | int64(binary.BigEndian.Uint64(sum[:])%(1<<markBits)) | 1
}

// OfMark is the inverse of Number.Mark. ok is false if the expiry is no mark for a key of that name.
//
// One in four million times in the years of the marks is a mark by chance. So whatever changes a client's data
// must also check that the number's reservation exists.
func OfMark(name []byte, expiry int64) (n Number, ok bool) {
	if expiry>>markBits != firstMark>>markBits {
		return 0, false
	}
	difference := expiry ^ markOfZero(name)
	return Number(difference >> checkBits), difference%(1<<checkBits) == 0
}

// IsMark reports whether an expiry is a mark for a key of the given name; see OfMark.
func IsMark(name []byte, expiry int64) bool {
	_, ok := OfMark(name, expiry)
	return ok
}

// shownMark is the beginning of the year 2200. Libraries such as go-redis convert times to 64 bits of nanoseconds, which
// end in the year 2262. A mark would overflow, and often become a negative TTL.
const shownMark = 7_258_118_400_000

// Check is the part of a key's marks that depends only on its name.
type Check int32

// CheckOf returns the Check of a key.
func CheckOf(name []byte) Check { return Check(markOfZero(name) % (1 << checkBits)) }

// ShownExpiry returns the expiry that Redis commands such as TTL report for the key. Only a mark is changed.
func (c Check) ShownExpiry(expiry int64) int64 {
	if expiry>>markBits == firstMark>>markBits && Check(expiry%(1<<checkBits)) == c {
		return shownMark
	}
	return expiry
}
