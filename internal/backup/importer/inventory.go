package importer

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/aof"
	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

const (
	// listedDuplicatesMax limits the duplicate keys reported for each pair of inputs. Often all their keys are
	// duplicates.
	listedDuplicatesMax = 10

	rdbAdvice = "import an RDB file of the server instead"
)

// inventory checks all inputs of an import from files, and keeps what the import has to know about them. An input is the
// data of one Redis server: a base (an RDB snapshot), logs (AOF commands), or both.
type inventory struct {
	*problemList
	inputs []*input
	now    time.Time

	// firstExpiry is the earliest expiry in the inputs that have logs (unix ms). A later command may extend it, so the
	// cluster's clock must not reach it before all commands are applied.
	firstExpiry int64
	// counts has the number of keys in the bases, and of commands in the logs.
	counts Counts
	// missingFeatures lists the features that the logs use and Flotilla lacks, although their writes can be imported.
	missingFeatures []string

	slots coverage
	// names is nil if there is only one input.
	names *nameIndex
}

// inspectFiles opens and checks the inputs. The caller must close the result.
func (f *problemList) inspectFiles(ctx context.Context, files Files) *inventory {
	f.im.begin(Receiving, 0)
	errorsBefore := len(f.errs)
	v := &inventory{problemList: f, inputs: f.openInputs(ctx, files), now: time.Now(), firstExpiry: math.MaxInt64}
	size := int64(0)
	for _, in := range v.inputs {
		for _, file := range in.files {
			size += int64(len(file.data))
		}
	}
	f.im.begin(Checking, size)
	if len(v.inputs) > 1 {
		var err error
		v.names, err = newNameIndex(f.im.options.TempDir, size)
		if f.record(err) {
			defer v.names.close()
		}
	}
	for i, in := range v.inputs {
		if f.record(catchFaults(func() error { return v.prepare(ctx, in) })) {
			v.checkBase(ctx, i)
			v.checkLogs(ctx, i)
		}
	}
	// Skip this check if a file could not be read, because its missing keys would look like a range of empty slots.
	if len(f.errs) == errorsBefore {
		v.checkSlots()
	}
	if v.names != nil {
		v.checkDuplicates(ctx)
	}
	if v.counts == (Counts{}) && f.err(ctx) == nil {
		f.im.note("WARNING: the files have no keys")
	}
	f.im.warnOfMissingFeatures(v.missingFeatures)
	return v
}

func (v *inventory) close() {
	for _, in := range v.inputs {
		in.close()
	}
}

// recordLoss records that the import would lack data, unless loss is nil or the operator accepts it.
func (v *inventory) recordLoss(loss error) { v.record(v.im.unlessAccepted(loss)) }

// prepare splits an input into its base and its logs, and records what is missing from it. It returns an error if the
// input cannot be read.
func (v *inventory) prepare(ctx context.Context, in *input) error {
	v.recordLoss(in.missingFiles())
	if err := in.split(ctx); err != nil {
		return err
	}
	tailBytes, err := in.scan(ctx)
	if tailBytes > 0 {
		v.recordLoss(fmt.Errorf("%s ends with %d bytes of an unfinished command or transaction: unless its server has "+
			"crashed, it was cut off and should be copied again", in.logs[len(in.logs)-1].name, tailBytes))
	}
	return err
}

// recordKey notes that an input has a key with the given stored name.
func (v *inventory) recordKey(input int, storedName []byte) {
	if v.names != nil {
		v.names.add(input, storedName)
	}
}

func (v *inventory) recordExpiries(times ...int64) {
	for _, expiry := range times {
		if expiry != 0 {
			v.firstExpiry = min(v.firstExpiry, expiry)
		}
	}
}

func (v *inventory) checkBase(ctx context.Context, input int) {
	in := v.inputs[input]
	d := in.base
	hasLogs := len(in.logs) > 0
	if d == nil {
		return
	}
	d.flushes = in.flushes
	// Drop expired keys only if there are no logs, because a later command may renew them.
	if !hasLogs {
		d.time = v.now.UnixMilli()
	}
	extras := v.checkDump(ctx, d, func(k *rdb.Key) {
		v.slots.used[hashslot.Slot(k.Name)] = true
		switch {
		case hasLogs:
			v.recordExpiries(k.Expires)
			v.recordExpiries(k.Value.Expiries...)
		case k.Expires != 0 && k.Expires <= d.time:
			v.counts.Expired++
			return
		}
		v.counts.Keys++
		v.recordKey(input, keyname.InDatabase(int(k.Database), k.Name))
	})
	v.slots.isCluster = v.slots.isCluster || extras.HasSlots
}

func (v *inventory) checkLogs(ctx context.Context, input int) {
	in := v.inputs[input]
	refusedCount := 0
	v.record(v.im.eachCommand(ctx, in, func(l *log, c *aof.Command) error {
		run, err := v.checkCommand(c)
		if err != nil {
			refusedCount++
			v.list("the command at byte %d of %s: %v", c.End-len(c.Raw), l.name, err)
		} else if run != nil {
			v.counts.Commands++
			for storedName := range keyname.CommandKeys(run) {
				_, name := keyname.Split(storedName)
				v.slots.used[hashslot.Slot(name)] = true
				v.recordKey(input, storedName)
			}
		}
		return nil
	}))
	if refusedCount > 0 {
		v.record(fmt.Errorf("%s has commands that Flotilla cannot apply (%d in all): %s", in.name, refusedCount, rdbAdvice))
	}
}

// checkCommand returns what the cluster will run for a command of a log. That is nil if the command changes no key.
func (v *inventory) checkCommand(c *aof.Command) (*flotillav1.Run, error) {
	expiry, isRelative := c.Expiry()
	v.recordExpiries(expiry)
	q := queue{end: cursor{Database: c.Database}, missingFeatures: v.missingFeatures}
	err := q.add(c.Args, len(c.Raw))
	v.missingFeatures = q.missingFeatures
	if err != nil || q.steps[0].run == nil {
		return nil, err
	}
	step := q.steps[0]
	reason := ""
	switch {
	case step.flushes && len(v.inputs) > 1:
		return nil, errors.New("FLUSHDB would also delete the keys of the other files")
	case isRelative:
		reason = "its expiry is relative, and the file does not say when it ran"
	case len(c.Raw) > limits.RequestBytesMax:
		reason = fmt.Sprintf("it has more than %d MiB", limits.RequestBytesMax>>20)
	default:
		reason = tryCommand(step.run)
	}
	if reason != "" {
		return nil, fmt.Errorf("cannot apply %v: %s", step, reason)
	}
	return step.run, nil
}

// tryCommand runs a command in an empty database. It returns the error if the command would fail whatever the keys
// hold, for example because it has an option of a later Redis.
func tryCommand(run *flotillav1.Run) string {
	space := keyspace.New(keyspace.EmptySource{}, 1)
	space.Select(int(run.Database))
	env := &commands.Env{Space: space, Random: rand.New(rand.NewPCG(0, 0)), Replays: true}
	r := commands.Run(env, run.Args)
	for _, prefix := range []string{syntax.ErrSyntax, reply.UnsupportedPrefix, "ERR wrong number", "ERR DB index",
		"ERR Invalid stream ID", "ERR DUMP payload", "ERR Bad data format"} {
		if r.IsError() && strings.HasPrefix(r.Text, prefix) {
			return r.Text
		}
	}
	return ""
}

func (v *inventory) checkSlots() {
	if isCertain, loss := v.slots.missingMasters(len(v.inputs)); isCertain {
		v.recordLoss(loss)
	} else if loss != nil {
		v.im.note("WARNING: %v", loss)
	}
}

func (v *inventory) checkDuplicates(ctx context.Context) {
	byPair := make(map[[2]int]int)
	total := 0
	advice := "name one file for each master, saved while no slots move"
	v.record(v.names.duplicates(ctx, func(storedName []byte, first, second int) {
		a := v.inputs[first]
		b := v.inputs[second]
		pair := [2]int{first, second}
		total++
		byPair[pair]++
		if byPair[pair] <= listedDuplicatesMax || v.shouldListAll {
			db, name := keyname.Split(storedName)
			v.list("the key %.200q of database %d: it is in both %s and %s", name, db, a.name, b.name)
		}
		if len(a.logs)+len(b.logs) > 0 {
			advice = "name one AOF for each master. If slots have moved, import RDB files instead"
		}
	}))
	if total > 0 {
		v.record(fmt.Errorf("the files have keys in common (%d in all): %s", total, advice))
	}
}
