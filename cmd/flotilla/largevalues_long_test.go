//go:build long

package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
)

// TestLongRecoveriesFromRandomDamage flips bits in values that lie in several overlapping tables, among deleted ones.
func TestLongRecoveriesFromRandomDamage(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withCluster(t, func(_ *testing.T, c testCluster) { c.recoverFromRandomDamage(rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func (c testCluster) recoverFromRandomDamage(random *rand.Rand) {
	c.createAlone()
	var values []largeValue
	for _, prefix := range []string{"{row}b-", "{row}a-", "{row}c-"} {
		values = append(values, largeValuesWithPrefix(prefix)...)
		c.writeLarge(values[len(values)-6:]...)
		c.restartAround(0, func() {})
	}
	for range 3 {
		i := random.IntN(len(values))
		c.expectReply("1", "DEL", values[i].key)
		c.writeLarge(values[i])
	}
	c.restartAround(0, func() {})
	for range 6 {
		// Items at the ends of a value share their blocks with other values.
		item := []int{0, itemCount - 1, random.IntN(itemCount)}[random.IntN(3)]
		for _, bit := range bitrot.Find(c.t, c.Nodes[0].DataDir, itemOf(values[random.IntN(len(values))].key, item)) {
			c.noError(bit.Flip())
		}
	}
	lost := c.recoverAsAdvised()
	for _, v := range values {
		if strings.Contains(lost, fmt.Sprintf("the %s %q", strings.SplitN(v.key, "-", 2)[1], v.key)) {
			c.expectReply("0", "EXISTS", v.key)
		} else {
			c.expectWhole(v)
		}
	}
	c.mustRun("verify")
}
