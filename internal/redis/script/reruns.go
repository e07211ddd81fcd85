package script

import (
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// timesMax limits the recorded results of TIME. Further calls always get the current time.
const timesMax = 4096

// reruns gives the runs of a program the same random numbers, and if necessary the same times. Otherwise a script that
// builds names from them would need other answers or keys in each run.
type reruns struct {
	// seed is the state of source at the start of each run. It is valid if hasSeed is true.
	seed, source rand.PCG
	hasSeed      bool
	random       rand.Rand

	// times holds the results of TIME. timesUsed counts those that the current run has got.
	times     []int64
	timesUsed int
	// repeatsTimes is true if a run gets the times of the one before. That is the exception, because other clients may
	// have stored later times meanwhile.
	repeatsTimes bool
}

func (r *reruns) begin() {
	r.source = r.seed
	r.timesUsed = 0
	if !r.repeatsTimes {
		r.times = nil
	}
}

// randomFor returns the random numbers for the scripts of the current run.
func (r *reruns) randomFor(env *commands.Env) *rand.Rand {
	if !r.hasSeed {
		r.seed.Seed(env.Random.Uint64(), env.Random.Uint64())
		r.source = r.seed
		r.hasSeed = true
	}
	r.random = *rand.New(&r.source)
	return &r.random
}

// record returns a clock that records or repeats the results of now.
func (r *reruns) record(now func() int64) func() int64 {
	return func() int64 {
		if r.timesUsed == timesMax {
			return now()
		}
		if r.timesUsed == len(r.times) {
			r.times = append(r.times, now())
		}
		r.timesUsed++
		return r.times[r.timesUsed-1]
	}
}
