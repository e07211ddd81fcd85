package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

const errSameObject = "ERR source and destination objects are the same"

// databaseArg parses argument i as the number of a database.
func (c *Call) databaseArg(i int) int {
	n := c.intArgInRange(i, math.MinInt32, math.MaxInt32)
	if n < 0 || n >= keyname.DatabaseCount {
		c.fail("ERR DB index is out of range")
		return 0
	}
	return int(n)
}

func runMove(c *Call) {
	db := c.databaseArg(2)
	src := c.key(1)
	dst := c.Space.KeyIn(db, c.arg(1))
	if src == dst {
		c.fail(errSameObject)
		return
	}
	canMove := src.Exists() && !dst.Exists()
	if canMove && c.copyKey(src, dst) {
		src.Delete()
	}
	c.answerBool(canMove)
}
