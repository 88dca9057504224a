// Makes the calls of calls.json. See operations.py.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"openapi"
	"os"
	"reflect"
	"strings"
)

type call struct {
	Tag, ID   string
	Path      []any
	Arguments map[string]any
	Body      *struct {
		Schema string
		Value  any
	}
}

func method(receiver reflect.Value, names ...string) reflect.Value {
	for index := range receiver.NumMethod() {
		for _, name := range names {
			if strings.EqualFold(strings.TrimSuffix(receiver.Type().Method(index).Name, "_"), strings.ReplaceAll(name, "_", "")) {
				return receiver.Method(index)
			}
		}
	}
	panic(fmt.Sprint(receiver.Type(), " has none of the methods ", names))
}

// fill sets the fields of target as a program would. Unmarshaling cannot choose the variant of a oneOf.
func fill(target reflect.Value, value any) {
	kind := target.Type()
	fields, isObject := value.(map[string]any)
	items, isArray := value.([]any)
	_, isOneOf := reflect.PointerTo(kind).MethodByName("GetActualInstance")
	_, isModel := kind.MethodByName("ToMap")
	switch {
	case kind == reflect.TypeFor[[]byte]():
		target.SetBytes([]byte(value.(string)))
	case kind.Kind() == reflect.Pointer:
		target.Set(reflect.New(kind.Elem()))
		fill(target.Elem(), value)
	case isArray && kind.Kind() == reflect.Slice:
		target.Set(reflect.MakeSlice(kind, len(items), len(items)))
		for index, item := range items {
			fill(target.Index(index), item)
		}
	case isObject && isOneOf:
		tag := fields["op"]
		if tag == nil {
			tag = fields["change"]
		}
		fill(target.FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, fmt.Sprint(kind.Name(), tag)) }), value)
	case isObject && isModel:
		for _, field := range reflect.VisibleFields(kind) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if member, exists := fields[name]; exists {
				fill(target.FieldByIndex(field.Index), member)
			}
		}
	default:
		text, _ := json.Marshal(value)
		if err := json.Unmarshal(text, target.Addr().Interface()); err != nil {
			log.Panic(kind, ": ", err)
		}
	}
}

// invoke passes values after the given arguments.
func invoke(function reflect.Value, arguments []reflect.Value, values ...any) reflect.Value {
	for _, value := range values {
		argument := reflect.New(function.Type().In(len(arguments))).Elem()
		fill(argument, value)
		arguments = append(arguments, argument)
	}
	return function.Call(arguments)[0]
}

func main() {
	configuration := openapi.NewConfiguration()
	configuration.Servers[0].URL = os.Args[1]
	api := reflect.ValueOf(*openapi.NewAPIClient(configuration))
	var calls []call
	text, _ := os.ReadFile("calls.json")
	if err := json.Unmarshal(text, &calls); err != nil {
		log.Panic(err)
	}
	for _, call := range calls {
		service := api.FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, call.Tag+"API") })
		request := invoke(method(service, call.ID), []reflect.Value{reflect.ValueOf(context.Background())}, call.Path...)
		for name, value := range call.Arguments {
			request = invoke(method(request, name), nil, value)
		}
		if call.Body != nil {
			request = invoke(method(request, call.Body.Schema, "Body", "RequestBody"), nil, call.Body.Value)
		}
		results := method(request, "Execute").Call(nil)
		switch err := results[len(results)-1].Interface().(type) {
		case nil:
			fmt.Println("ok")
		case *openapi.GenericOpenAPIError:
			if problem, isProblem := err.Model().(openapi.Problem); isProblem {
				fmt.Println(problem.Code)
			} else {
				fmt.Println(err)
			}
		default:
			log.Panic(call.ID, ": ", err)
		}
	}
}
