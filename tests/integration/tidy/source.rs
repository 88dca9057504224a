//! Extracts from a Rust file the facts that the rules need. Items under `#[cfg(test)]` are skipped.

use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, FnArg, Item, Pat, Signature, Token, Type, UseTree, Visibility};

/// One parsed Rust file.
#[derive(Default)]
pub(super) struct Source {
    /// Relative to the repository.
    pub(super) path: String,
    /// The number of lines outside test items.
    pub(super) lines: usize,
    /// Whether the file starts with a `//!` comment.
    pub(super) has_header: bool,
    /// Every path in imports, types, expressions and macro calls.
    pub(super) references: Vec<Reference>,
    /// The names of the types that the file defines.
    pub(super) types: Vec<String>,
    /// Whether the file calls a macro in item position, which may define further types.
    pub(super) has_item_macro: bool,
    /// The names of the types for which the file has an inherent `impl` block.
    pub(super) inherent_impls: Vec<String>,
    /// The names of the modules that the file declares.
    pub(super) modules: Vec<String>,
    /// The names of the public functions that have a `bool` parameter.
    pub(super) bool_functions: Vec<String>,
    /// The lines of statements such as `let (a, b) = (x, y);` and `(a, b) = (x, y);`.
    pub(super) tuple_bindings: Vec<usize>,
}

/// One use of a path such as `crate::ring::Layout`.
pub(super) struct Reference {
    pub(super) line: usize,
    pub(super) segments: Vec<String>,
    /// The name that a `use` binds. `None` outside imports.
    pub(super) imported_as: Option<String>,
    /// Whether this is a `pub use`, with any restriction.
    pub(super) is_reexport: bool,
}

impl Source {
    pub(super) fn parse(path: &str, text: &str) -> Self {
        let file = syn::parse_file(text).unwrap_or_else(|error| panic!("cannot parse {path}: {error}"));
        let (lines, has_header) = (text.lines().count(), text.starts_with("//!"));
        let mut source = Source { path: path.to_owned(), lines, has_header, ..Source::default() };
        source.visit_file(&file);
        source
    }

    /// Returns whether the whole file is test code.
    pub(super) fn is_test(&self) -> bool {
        self.path.split('/').any(|part| part == "tests" || part == "tests.rs" || part.ends_with("_tests.rs"))
    }

    /// Returns the directory that contains the file.
    pub(super) fn folder(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(folder, _)| folder)
    }

    fn add_imports(&mut self, tree: &UseTree, prefix: &[String], visibility: &Visibility) {
        let extended = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        let (segments, name) = match tree {
            UseTree::Path(path) => return self.add_imports(&path.tree, &extended(&path.ident), visibility),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_imports(tree, prefix, visibility));
            }
            UseTree::Name(name) => (extended(&name.ident), name.ident.to_string()),
            UseTree::Rename(rename) => (extended(&rename.ident), rename.rename.to_string()),
            UseTree::Glob(_) => (prefix.to_vec(), "*".to_owned()),
        };
        let is_reexport = !matches!(visibility, Visibility::Inherited);
        self.references.push(Reference {
            line: tree.span().start().line,
            segments,
            imported_as: Some(name),
            is_reexport,
        });
    }

    fn add_function(&mut self, visibility: &Visibility, signature: &Signature) {
        let is_bool = |argument: &FnArg| matches!(argument, FnArg::Typed(typed) if matches!(&*typed.ty, Type::Path(ty) if ty.path.is_ident("bool")));
        if !matches!(visibility, Visibility::Inherited) && signature.inputs.iter().any(is_bool) {
            self.bool_functions.push(signature.ident.to_string());
        }
    }
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg") && attribute.parse_args::<syn::Ident>().is_ok_and(|name| name == "test")
    })
}

impl Visit<'_> for Source {
    fn visit_item(&mut self, item: &Item) {
        let attributes: &[Attribute] = match item {
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        if is_test_only(attributes) {
            let span = item.span();
            self.lines -= span.end().line - span.start().line + 1;
            return;
        }
        match item {
            Item::Enum(item) => self.types.push(item.ident.to_string()),
            Item::Struct(item) => self.types.push(item.ident.to_string()),
            Item::Fn(item) => self.add_function(&item.vis, &item.sig),
            Item::Macro(_) => self.has_item_macro = true,
            Item::Mod(item) => self.modules.push(item.ident.to_string()),
            Item::Use(item) => self.add_imports(&item.tree, &[], &item.vis),
            Item::Impl(item) => {
                if let (None, Type::Path(ty)) = (&item.trait_, &*item.self_ty) {
                    self.inherent_impls.extend(ty.path.segments.last().map(|last| last.ident.to_string()));
                }
            }
            _ => {}
        }
        visit::visit_item(self, item);
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        if !is_test_only(&function.attrs) {
            self.add_function(&function.vis, &function.sig);
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_local(&mut self, local: &syn::Local) {
        let pattern = match &local.pat {
            Pat::Type(typed) => &*typed.pat,
            pattern => pattern,
        };
        // With `else`, the tuple is one condition on several values.
        if let Some(init) = &local.init
            && init.diverge.is_none()
            && matches!((pattern, &*init.expr), (Pat::Tuple(_), Expr::Tuple(_)))
        {
            self.tuple_bindings.push(local.let_token.span.start().line);
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &syn::ExprAssign) {
        if matches!((&*assignment.left, &*assignment.right), (Expr::Tuple(_), Expr::Tuple(_))) {
            self.tuple_bindings.push(assignment.span().start().line);
        }
        visit::visit_expr_assign(self, assignment);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let segments = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let line = path.segments[0].ident.span().start().line;
        self.references.push(Reference { line, segments, imported_as: None, is_reexport: false });
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        // Most macros take expressions. The arguments of the others are not checked.
        if let Ok(arguments) = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated) {
            arguments.iter().for_each(|argument| self.visit_expr(argument));
        }
    }

    /// The path in `pub(in crate::node)` is not a dependency.
    fn visit_visibility(&mut self, _: &Visibility) {}
}
