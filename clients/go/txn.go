// Transactions: conditions, operations on keys and an append of events, in one log entry.

package quorate

import (
	"context"

	kvv1 "quorate.example/client/pb/kv/v1"
	transactionv1 "quorate.example/client/pb/transaction/v1"
)

// Txn is a transaction. Each list has at most 128 operations, and writes a key at most once.
type Txn struct {
	// If has the conditions, which must all hold.
	If []Condition
	// Then runs if they hold.
	Then []Op
	// Else runs otherwise.
	Else []Op
}

// TxnResult is the result of a transaction.
type TxnResult struct {
	// Succeeded reports whether the conditions held.
	Succeeded bool
	// Revision is the revision of keys after the transaction.
	Revision uint64
	// Entries has what the [OpGet] operations of the executed list have found.
	Entries []Entry
	// Appended describes the events of a successful [KV.TxnWithEvents].
	Appended Appended
}

// Condition is a condition of a transaction. The functions that start with If return the common ones.
type Condition = *kvv1.Compare

// IfValue holds if the key exists and has this value.
func IfValue(key string, value []byte) Condition {
	return &kvv1.Compare{Key: []byte(key), Operator: kvv1.Compare_OPERATOR_EQUAL, Target: &kvv1.Compare_Value{Value: value}}
}

// IfRevision holds if the key was last changed at this revision; with 0, if it does not exist.
func IfRevision(key string, revision uint64) Condition {
	target := &kvv1.Compare_ModRevision{ModRevision: revision}
	return &kvv1.Compare{Key: []byte(key), Operator: kvv1.Compare_OPERATOR_EQUAL, Target: target}
}

// IfAbsent holds if the key does not exist.
func IfAbsent(key string) Condition { return IfRevision(key, 0) }

// IfExists holds if the key exists.
func IfExists(key string) Condition {
	return &kvv1.Compare{Key: []byte(key), Operator: kvv1.Compare_OPERATOR_GREATER, Target: &kvv1.Compare_Version{}}
}

// IfHeld holds while the lock or leadership is held with its token.
func IfHeld(lock Fence) Condition {
	return &kvv1.Compare{Target: &kvv1.Compare_HeldLock{HeldLock: lock.Proof()}}
}

// Op is an operation of a transaction. The functions that start with Op return the common ones.
type Op = *kvv1.RequestOp

// OpGet reads a key, including an earlier change in the same transaction.
func OpGet(key string) Op {
	return &kvv1.RequestOp{Request: &kvv1.RequestOp_Range{Range: &kvv1.RangeRequest{Key: []byte(key)}}}
}

// OpPut writes a key. It takes [InSession].
func OpPut(key string, value []byte, options ...OpPutOption) Op {
	request := &kvv1.PutRequest{Key: []byte(key), Value: value}
	for _, option := range options {
		option.applyToOpPut(request)
	}
	return &kvv1.RequestOp{Request: &kvv1.RequestOp_Put{Put: request}}
}

// OpDelete deletes a key.
func OpDelete(key string) Op {
	return &kvv1.RequestOp{Request: &kvv1.RequestOp_DeleteRange{DeleteRange: &kvv1.DeleteRangeRequest{Key: []byte(key)}}}
}

// Txn runs a transaction atomically. A condition that does not hold is no error: see [TxnResult.Succeeded].
// It takes [RequestID]. To fence it, use [IfHeld].
func (kv *KV) Txn(ctx context.Context, txn Txn, options ...ChangeOption) (TxnResult, error) {
	request := &kvv1.TxnRequest{Compare: txn.If, Success: txn.Then, Failure: txn.Else, RequestId: chosenID(options)}
	done, err := call[*kvv1.TxnResponse](ctx, kv.c, request)
	return txnResultOf(done), err
}

// TxnWithEvents runs a transaction without Else and appends events: both or neither. If a condition of the
// transaction does not hold, nothing is written. The other arguments and the errors are those of
// [Events.Append], but an event whose id exists fails with [ReasonEventIDExists].
func (kv *KV) TxnWithEvents(ctx context.Context, txn Txn, stream string, events []Event, options ...AppendOption) (TxnResult, error) {
	appending, err := appendRequest(stream, events, options)
	if err != nil {
		return TxnResult{}, err
	}
	request := &transactionv1.WriteRequest{
		Keys:   &kvv1.TxnRequest{Compare: txn.If, Success: txn.Then, Failure: txn.Else},
		Events: appending,
	}
	request.RequestId, request.Events.RequestId = request.Events.RequestId, ""
	done, err := call[*transactionv1.WriteResponse](ctx, kv.c, request)
	result := txnResultOf(done.GetKeys())
	result.Succeeded, result.Appended = done.GetSucceeded(), appendedOf(done.GetEvents())
	return result, err
}

func txnResultOf(done *kvv1.TxnResponse) TxnResult {
	result := TxnResult{Succeeded: done.GetSucceeded(), Revision: done.GetRevision()}
	for _, response := range done.GetResponses() {
		for _, found := range response.GetRange().GetKvs() {
			result.Entries = append(result.Entries, entryOf(found))
		}
	}
	return result
}
