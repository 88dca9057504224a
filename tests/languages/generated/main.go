package main

import (
	"bytes"
	"context"
	"log"
	"openapi"
	"os"
)

func must[T any](value T, err error) T {
	check(err == nil, err)
	return value
}

func result[T, R any](value T, _ R, err error) T { return must(value, err) }

func check(holds bool, shown any) {
	if !holds {
		log.Panic(shown)
	}
}

func main() {
	configuration := openapi.NewConfiguration()
	configuration.Servers[0].URL = os.Args[1]
	api, ctx := openapi.NewAPIClient(configuration), context.Background()
	binary := []byte{0, 255, 254, '"'}
	put := func() openapi.ApiPutValueRequest {
		return api.KvAPI.PutValue(ctx, "a/b c").Body(binary)
	}
	must(put().IfNoneMatch("*").Execute())
	read := func(key string) []byte {
		return result(api.KvAPI.GetValue(ctx, key).ReadQuorum("all").Execute())
	}
	check(bytes.Equal(read("a/b c"), binary), "the value differs")
	_, err := put().IfNoneMatch("*").Execute()
	problem := err.(*openapi.GenericOpenAPIError).Model().(openapi.Problem)
	check(openapi.Code(problem.Code) == openapi.PRECONDITION_FAILED && !problem.GetRetryable(), problem)
	must(api.KvAPI.DeleteValue(ctx, "a/b c").Execute())

	write := func(key string) []openapi.BatchOperation {
		put := &openapi.BatchOperationPut{Op: "put", Key: &key, Value: map[string]int{"n": 1}}
		return []openapi.BatchOperation{{BatchOperationPut: put}, {BatchOperationGet: &openapi.BatchOperationGet{Op: "get", Key: &key}}}
	}
	batch := result(api.KvAPI.RunBatch(ctx).Batch(openapi.Batch{Ops: write("json")}).Execute())
	check(batch.Results[1].GetValue() == `{"n":1}` && string(read("json")) == `{"n":1}`, batch)
	member := func(value any) *any { return &value }
	patch := []map[string]*any{{"op": member("add"), "path": member("/n"), "value": member(2)}}
	check(string(result(api.KvAPI.PatchValue(ctx, "json").RequestBody(patch).Execute())) == `{"n":2}`, "the patch differs")

	// A batch sets a content type and writes an empty value, and a long poll replaces a watch.
	empty := &openapi.BatchOperationPut{Op: "put", Key: openapi.PtrString("json"), Value: "", ContentType: openapi.PtrString("text/csv")}
	_, before, _ := api.KvAPI.GetValue(ctx, "json").Execute()
	go api.KvAPI.RunBatch(ctx).Batch(openapi.Batch{Ops: []openapi.BatchOperation{{BatchOperationPut: empty}}}).Execute()
	value, after, err := api.KvAPI.GetValue(ctx, "json").IfNoneMatch(before.Header.Get("ETag")).Wait("50s").Execute()
	check(err == nil && len(value) == 0 && after.Header.Get("Content-Type") == "text/csv", after)

	absent := []openapi.TxnComparison{{Key: openapi.PtrString("strong/a"), Exists: openapi.PtrBool(false)}}
	txn := result(api.TransactionsAPI.RunTxn(ctx).Txn(openapi.Txn{If: absent, Then: write("strong/a")}).Execute())
	check(txn.Succeeded, txn)
	must(api.TransactionsAPI.AbortTransaction(ctx, result(api.TransactionsAPI.BeginTransaction(ctx).Execute()).Id).Execute())

	key := openapi.PtrString("strong/lock")
	ttl := &openapi.TimeToLive{String: openapi.PtrString("1m")}
	lease := result(api.LocksAPI.AcquireLock(ctx).AcquireLock(openapi.AcquireLock{Key: key, Holder: "a", Ttl: ttl}).Execute())
	check(lease.TtlMs == 60_000, lease)
	released := result(api.LocksAPI.ReleaseLock(ctx).ReleaseLock(openapi.ReleaseLock{Key: key, Holder: "a"}).Execute())
	check(released.Released, released)

	// The client refuses a response that its schema does not describe.
	month := openapi.NamespacePatch{HistoryMs: *openapi.NewNullableInt64(openapi.PtrInt64(30 * 86_400_000))}
	result(api.AccessAPI.UpdateNamespace(ctx, "strong/").NamespacePatch(month).Execute())
	result(api.TransactionsAPI.RunTxn(ctx).Txn(openapi.Txn{Then: write("strong/a")}).Execute())
	changes := result(api.KvAPI.ReadChanges(ctx).Prefix("strong/").Execute()).Changes
	check(changes[0].Previous.GetValue() == `{"n":1}`, changes)
	check(len(result(api.KvAPI.ListKeys(ctx).Values(true).Execute()).Items) == 2, "the listing differs")
	result(api.StatusAPI.GetCluster(ctx).Execute())
	result(api.LayoutAPI.GetLayout(ctx).Execute())
}
