package commands

import "testing"

func TestSortLikeRedis(t *testing.T) {
	likeRedis(t, `
		sort none
		sort none other
		sort none store dst
		rpush l 3 1 2 10 -1.5 1e1 0x10
		sort l
		sort l desc
		sort l DESC asc
		sort l alpha
		sort l alpha desc
		sort l limit 1 2
		sort l limit -5 2
		sort l limit 5 100
		sort l limit 100 5
		sort l limit 0 0
		sort l limit 2 -1
		sort l limit 0 9223372036854775807
		sort l limit 0
		sort l limit a 1
		sort l limit 1 a
		sort l other
		sort l store
		sort l by
		sort l get
		sort
		sort_ro l
		sort_ro l desc limit 0 3
		sort_ro l store dst
		sort l store dst
		lrange dst 0 -1
		sort l store l
		lrange l 0 -1
		sort l by nosort
		sort l by nosort desc
		sort l by nosort desc limit 1 2
		sort l by nosort limit 1 0
		sort l by nosort limit 2 -1
		sort l by nosort get #
		sort l limit 100 1 store dst
		exists dst
		rpush words b a <empty> <sp>1 c
		sort words
		sort words alpha
		sort words alpha desc
		rpush numbers <sp>1 <empty> 2
		sort numbers
		rpush nan nan 1
		sort nan
		rpush same 1 1.0 01 1
		sort same
		sort same desc
		hset h a 1
		sort h
		sort h by
		sort h store dst
		hincrby s a 1
		sort s
		sadd set 3 1 2 b
		sort set
		srem set b
		sort set
		sort set desc limit 0 2
		sort set alpha desc
		sort set by nosort store dst
		lrange dst 0 -1
		sort set by nosort desc store dst
		lrange dst 0 -1
		zadd z 3 a 2 b 1 c 1 d
		sort z
		sort z alpha
		sort z by nosort
		sort z by nosort desc
		sort z by nosort desc limit 1 2
		sort z by nosort limit 3 2
		sort z by nosort get # get #`)
}

// This case needs its own server. Redis does not reset errno, so afterwards it cannot sort any
// numbers.
func TestSortOfTooLargeNumberLikeRedis(t *testing.T) {
	likeRedis(t, `
		rpush l 1e999 1
		sort l`)
}

func TestSortByAndGetLikeRedis(t *testing.T) {
	likeRedis(t, `
		rpush l 1 2 3 4
		hset w1 f 30 name one
		hset w2 f 20 name two
		hset w3 f 10
		sort l by w*->f
		sort l by w*->f desc
		sort l by w*->f get #
		sort l by w*->f get # get w*->name get w*->f
		sort l by w*->f get w*->name limit 1 2
		sort l by w*->name alpha
		sort l by w*->name
		sort l by w*->none
		sort l by w* get #
		sort l get w*
		sort l get w*->
		sort l get w
		sort l get <empty>
		sort l get *
		sort l get *->f
		sort l get w*->f->g
		sort l get w**->f
		sort l by w*->f get w*->name store dst
		lrange dst 0 -1
		sort l by x get w*->name store dst
		lrange dst 0 -1
		sort l by w*->f by nosort
		sort l by nosort by w*->f
		sort_ro l by w*->f get # get w*->name
		sort w1 by w*->f
		rename dst 1
		sort l get *
		sort l by * alpha`)
}
