package quorate

import "testing"

func TestATransactionRunsOneOfItsLists(t *testing.T) {
	ctx, c := setup(t)
	key := unique(t)
	lock := mustAcquire(t, c, key, longTTL)
	claim := Txn{If: []Condition{IfAbsent(key), IfHeld(lock)}, Then: []Op{OpPut(key, []byte("ada"))}, Else: []Op{OpGet(key)}}
	won, err := c.KV.Txn(ctx, claim)
	check(t, err)
	wantEqual(t, won.Succeeded, true)
	lost, err := c.KV.Txn(ctx, claim)
	check(t, err)
	wantEqual(t, lost.Succeeded, false)
	wantEqual(t, string(lost.Entries[0].Value), "ada")

	conditions := []Condition{IfExists(key), IfValue(key, []byte("ada")), IfRevision(key, won.Revision)}
	deleted, err := c.KV.Txn(ctx, Txn{If: conditions, Then: []Op{OpDelete(key)}})
	check(t, err)
	wantEqual(t, deleted.Succeeded, true)
	check(t, lock.Release(ctx))
	for _, condition := range append(conditions, IfHeld(lock)) {
		result, err := c.KV.Txn(ctx, Txn{If: []Condition{condition}})
		check(t, err)
		wantEqual(t, result.Succeeded, false)
	}
	// A fence is never ignored.
	_, err = c.KV.Txn(ctx, claim, RequireLock(lock))
	wantError(t, err, ReasonInvalidArgument)
	_, err = c.KV.Txn(ctx, Txn{Then: []Op{OpPut(key, nil, RequireLock(lock))}})
	wantError(t, err, ReasonInvalidArgument)
}
