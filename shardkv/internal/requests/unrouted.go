package requests

import (
	"errors"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// PrepareUnrouted validates a request that names no group, and describes its Redis commands as the Go client would. So
// their sender only has to give the arguments. It must precede Permit, which checks the keys that it fills in. Errors are
// meant for the client.
func PrepareUnrouted(q *flotillav1.Request) error {
	if err := wire.CheckUnrouted(q); err != nil {
		return err
	}
	for _, op := range q.Otherwise {
		if op.GetRun() != nil {
			return errors.New("otherwise must not have Redis commands")
		}
	}
	for _, op := range q.Ops {
		switch run := op.GetRun(); {
		case (run != nil) != hasRedisCommands(q):
			return errMixedOps
		case run != nil:
			if err := describe(run); err != nil {
				return err
			}
		}
	}
	return nil
}

var errMixedOps = errors.New("a request has either Redis commands or other operations")

// describe sets the fields of a command that follow from its arguments.
func describe(run *flotillav1.Run) error {
	if len(run.Args) == 0 {
		return errors.New("a command has no args")
	}
	command := catalog.FindStandalone(run.Args)
	if command == nil {
		return fmt.Errorf("the command %q is unknown, or needs a Redis connection", ShortenKey(run.Args[0]))
	}
	// The error is ignored, because the command's reply will report wrong arguments.
	positions, _ := command.KeysOf(run.Args)
	run.Keys = make([]uint32, len(positions))
	for i, position := range positions {
		run.Keys[i] = uint32(position)
	}
	run.Others = command.Others(run.Args)
	run.Reads = command.Reads() && run.Once == nil
	run.Quick = command.IsQuick()
	return nil
}
