package client

import (
	"errors"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// OpError says which operation of a transaction or a batch has failed. errors.Is and errors.As find the reason.
type OpError struct {
	// Index is the position in the batch, or among the operations of Then, or of Else if a condition was false.
	Index int
	Key   string
	// Err is the operation's error, as in OpResult.Err.
	Err error
}

// Error names the operation, its key and the reason.
func (e *OpError) Error() string {
	return fmt.Sprintf("operation %d on %q: %v", e.Index, clip(e.Key), e.Err)
}

// Unwrap returns the reason.
func (e *OpError) Unwrap() error { return e.Err }

// Err returns an *OpError for the first operation that failed, or nil. The other operations have still taken effect; see
// Txn.Independently. A GetOp of a missing key does not count as a failure.
func (r TxnResult) Err() error {
	for i, result := range r.Results {
		if result.Err != nil && !errors.Is(result.Err, ErrNotFound) {
			return &OpError{Index: i, Key: result.Item.Key, Err: result.Err}
		}
	}
	return nil
}

// firstFailure returns the error of a transaction that was undone. ops is the branch that would have run.
func firstFailure(ops []Op, failures []*flotillav1.OpFailure) error {
	if len(failures) == 0 || int(failures[0].GetIndex()) >= len(ops) {
		return fmt.Errorf("%w: the transaction was undone, but the response names none of its operations", ErrInternal)
	}
	i := int(failures[0].GetIndex())
	return &OpError{Index: i, Key: ops[i].key, Err: opResult(ops[i], failures[0].GetResult()).Err}
}
