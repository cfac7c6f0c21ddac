//! Object management functions.

use super::input::{ObjectHandle, to_usize};
use crate::{create, module, search};
use cryptoki_sys::*;

functions! {
    C_CreateObject(session: Session, template: Template, object: Out<ObjectHandle>) =>
        create::create_object(session, &template);
    C_CopyObject(session: Session, original: ObjectHandle, template: Template, copy: Out<ObjectHandle>) =>
        create::copy_object(session, original, &template);
    C_DestroyObject(session: Session, object: ObjectHandle) => module::destroy_object(session, object);
    C_GetObjectSize(session: Session, object: ObjectHandle, size: Out<CK_ULONG>) =>
        module::object_size(session, object);
    C_GetAttributeValue(session: Session, object: ObjectHandle, attributes: Attributes) =>
        module::read_attributes(session, object, &attributes);
    C_SetAttributeValue(session: Session, object: ObjectHandle, template: Template) =>
        module::set_attributes(session, object, &template);
    C_FindObjectsInit(session: Session, template: Template) => search::find_init(session, template);
    C_FindObjects(session: Session, found: Found) => search::find(session, to_usize(found)?);
    C_FindObjectsFinal(session: Session) => search::find_final(session);
}
